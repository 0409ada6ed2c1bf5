//! The SQL that puts up the fence around a claim's transaction, and takes it down: see [`anchor`](super::anchor).

use crate::database::in_flight::InFlight;
use crate::database::mysql::primaries::SERVER;
use crate::database::mysql::settings::FACTS;
use crate::database::rows::Call;

/// The variable's name on each server.
pub(crate) const READ_ONLY: &str = "/*M!100000 tx_read_only *//*!50720 transaction_read_only */";

/// The first two statements of a claim's packet: they read the session's state, and put up the fence. It already covers
/// the claim's own statement, since a cluster may take the transaction away before that. On MariaDB, [`CLAIM`] does
/// this; it ends with the statement, even if nobody reads the answer.
pub(crate) fn begin(number: u64, joins: bool, in_flight: InFlight) -> String {
    let fence = if joins {
        "SET @idem_joins = 1"
    } else {
        "SET @idem_read_only = /*M!100000 @@SESSION.tx_read_only *//*!50720 @@SESSION.transaction_read_only */ \
             /*!50720 , SESSION transaction_read_only = 1 */, @idem_autocommit = @@SESSION.autocommit, SESSION autocommit = 0"
    };
    let limit = limit(in_flight);
    format!("SELECT CAST({number} AS UNSIGNED), {FACTS}, {SERVER}; {fence}{limit}; ")
}

/// Continues a SET. It bounds on MySQL how long the claim waits for a row, for which there is no hint. The bound is
/// lifted after the claim.
fn limit(in_flight: InFlight) -> String {
    let Some(milliseconds) = in_flight.milliseconds() else {
        return String::new();
    };
    let seconds = milliseconds.unsigned_abs().div_ceil(1000).max(1);
    format!(
        " /*!50720 , @idem_wait = @@SESSION.innodb_lock_wait_timeout, SESSION innodb_lock_wait_timeout = {seconds} */"
    )
}

pub(crate) fn lift_limit(in_flight: InFlight) -> &'static str {
    match in_flight {
        InFlight::Wait => "",
        InFlight::Fail | InFlight::Within(_) => " /*!50720 , SESSION innodb_lock_wait_timeout = @idem_wait */",
    }
}

/// What MariaDB sets for the claim's own statement only.
pub(crate) const CLAIM: &str = "tx_read_only = 1";

/// The last two statements of the packet: the fence stays if this condition says that the claim is fresh, and the mark
/// is set. If the only claim is not fresh, nothing is left to do, and turning `autocommit` on commits what there is.
/// With several claims that must not happen, since some may be fresh.
pub(crate) fn end(is_fresh: &str, mark: u64, call: Call<'_>, is_one: bool) -> String {
    let name = READ_ONLY;
    let fence = match (call.joins, is_one) {
        (true, _) => "SET @idem_joins = NULL".to_owned(),
        (false, false) => format!("SET SESSION {name} = IF({is_fresh}, 1, @idem_read_only)"),
        (false, true) => format!(
            "SET SESSION {name} = IF({is_fresh}, 1, @idem_read_only), SESSION autocommit = IF({is_fresh}, 0, @idem_autocommit)"
        ),
    };
    let lift = lift_limit(call.in_flight);
    format!("; {fence}{lift}; SAVEPOINT idem_mark_{mark}")
}
