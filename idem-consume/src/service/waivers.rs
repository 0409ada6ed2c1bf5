//! Checks the names that were passed to [`Service::waive`](super::Service::waive).

use crate::error::Error;
use crate::health::finding::Finding;
use crate::service::health::Monitor;

/// The names of all checks. The suite `tidy` compares them with the code.
const CHECKS: &str = "broker changes citus clock coalesce columns consumer days declaration delivery-limit duplicates durability \
    effect-name effect-outcome effect-stranded effect-unanswered encoding engines envelope format grace growth \
    hex-claims id id-change in-memory inbox inbox-lag index isolation letter-claim letter-replay letter-window long-write \
    loss lost-machines order other-schema outbox-age outbox-dead outbox-gates outbox-lag outbox-order \
    outbox-owner outbox-refused outbox-schemas owner pooler pooler-unchecked primaries primary-key prune-lag \
    pruner random-keys recorded-window redelivery references renamed-consumer replaced replicas resend rights \
    rollback route row-security same-sender schedule search-path sequence server shared-consumer shared-source \
    side-tables table tenants timeout transaction triggers two-phase unchecked-sequence unrouted-sender \
    web-roles webhook-key webhook-secret webhook-sender webhook-size windows";

const NO_WAIVER: &str = "`waive(\"wait-in-inbox\")` no longer keeps messages out of the inbox. Remove it, and call \
    `.wait_at_broker()` on each `Consumer` that has run without one";

/// Refuses the waiver that used to be a setting, and warns of each that names no check.
pub(super) fn check(waived: &[String], monitor: &Monitor) -> Result<(), Error> {
    for name in waived {
        if name == "wait-in-inbox" {
            return Err(Error::Settings(NO_WAIVER.to_owned()));
        }
        if !CHECKS.split(' ').any(|check| check == name) {
            let what = format!("`waive({name:?})` does nothing, because no check has that name");
            let remedy = "remove the call, or copy the name from the finding that you want to waive";
            monitor.warn(&Finding::warning("waiver", what, remedy));
        }
    }
    Ok(())
}
