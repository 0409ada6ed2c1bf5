//! Rows of the ledger in each state, and in the archives.

use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::{Outcome, Tx, idempotent};
use sqlx::Pool;

use crate::program::fingerprints::CENTS;
use crate::program::{Db, archives};
use crate::side_program::CENTURY;

const KEYED: Provider = Provider::keyed(CENTURY);
const ONCE: Provider = Provider::once();

/// What happens in a delivery.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Script {
    Succeeds,
    BodyFails,
    NoAnswer,
    Indeterminate,
    Rejected,
    Declined,
}

/// The provider.
pub(crate) struct Bank {
    script: Script,
    /// The key and the request of each call.
    pub(crate) calls: Mutex<Vec<(EffectKey, i64)>>,
}

impl Bank {
    pub(crate) fn new(script: Script) -> Self {
        let calls = Mutex::default();
        Self { script, calls }
    }

    async fn charge(&self, key: EffectKey, cents: i64) -> Result<String, Failed> {
        self.calls.lock().unwrap().push((key, cents));
        tokio::task::yield_now().await;
        match self.script {
            // Providers take a key in any of these forms, so the result pins them all.
            Script::Succeeds | Script::BodyFails => Ok(format!("{key} {} {}", key.uuid(), key.structured())),
            Script::NoAnswer => Err(Failed::unknown("timeout")),
            Script::Indeterminate => Err(Failed::indeterminate("500")),
            Script::Rejected => Err(Failed::rejected("401")),
            Script::Declined => Err(Failed::declined("no funds")),
        }
    }

    fn body(&self, charge: String) -> anyhow::Result<String> {
        anyhow::ensure!(self.script != Script::BodyFails, "the body fails");
        Ok(charge)
    }
}

#[idempotent(key = "id", consumer = "effects", fingerprint = "cents")]
async fn keyed<DB: Db>(
    _: &mut Tx<'_, DB>,
    id: &str,
    cents: i64,
    bank: &Bank,
    #[effect(via = "KEYED", request = "cents", call = "bank.charge(*key, *request)")] charge: String,
) -> anyhow::Result<String> {
    bank.body(charge)
}

#[idempotent(key = "id", consumer = "archived", business_key = "(id, 1)")]
async fn once<DB: Db>(
    _: &mut Tx<'_, DB>,
    id: &str,
    bank: &Bank,
    #[effect(via = "ONCE", call = "bank.charge(*key, CENTS)")] charge: String,
) -> anyhow::Result<String> {
    bank.body(charge)
}

/// Messages whose ids start with `once` go to a provider that knows no keys, and have a business key.
pub(crate) async fn deliver<DB: Db>(
    pool: &Pool<DB>,
    id: &str,
    cents: i64,
    bank: &Bank,
) -> anyhow::Result<Outcome<String>> {
    idem::effects::set_namespace("shop-production");
    if id.starts_with("once") {
        Box::pin(once(pool, id, bank)).await
    } else {
        Box::pin(keyed(pool, id, cents, bank)).await
    }
}

pub(crate) async fn write<DB: Db>(pool: &Pool<DB>) {
    for (id, script) in [
        ("applied", Script::Succeeds),
        ("stranded", Script::BodyFails),
        ("unanswered", Script::NoAnswer),
        ("spoiled", Script::Indeterminate),
        ("rejected", Script::Rejected),
        ("declined", Script::Declined),
        ("second key", Script::Declined),
        ("second key", Script::Succeeds),
        ("once", Script::NoAnswer),
    ] {
        let result = deliver(pool, id, CENTS, &Bank::new(script)).await;
        assert_eq!(result.is_ok(), script == Script::Succeeds, "{id}: {result:?}");
        // A pruner marks the effects whose messages are done.
        if id == "applied" {
            idem::Pruner::new(pool).run_once().await.unwrap();
        }
    }
    // Otherwise the statuses would change when the leases end, half a minute from now.
    DB::execute(pool, "UPDATE idem_effects SET ends_at = seen_at").await;
}

/// Moves a row of the ledger into each archive.
pub(crate) async fn archive<DB: Db>(pool: &Pool<DB>, folder: &Path) {
    let age = "UPDATE idem_effects SET first_at = 1577934245678, seen_at = 1577934245678";
    let ids = ["once, table", "once, plain", "once, gzip"];
    for (archive, id) in archives::all::<DB>(folder).into_iter().zip(ids) {
        let rejected = Bank::new(Script::Rejected);
        deliver(pool, id, CENTS, &rejected).await.unwrap_err();
        DB::execute(pool, age).await;
        let pruner = archives::pruner(pool, &archive).business_window("archived", Duration::from_hours(1));
        assert_eq!(pruner.run_once().await.unwrap().effects, 1);
    }
}
