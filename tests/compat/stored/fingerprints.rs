//! Every way to deliver compares a fingerprint of format 1, and refuses one of an unknown form for the time being.

use std::time::Duration;

use idem::effects::{Failed, Provider};
use idem::failures::Filter;
use idem::{Batch, DeadLetters, Delivery, Error, Memory, Received, Tx, Verdict, Worker, idempotent};
use sqlx::Pool;

use crate::data::{Database, NEWEST};
use crate::inspect::Inspect;
use crate::program::fingerprints::{CENTS, pay};
use crate::program::{Db, Seen};
use crate::side_program::effects::{self, Bank, Script};

on_each_database! {
    p17_each_way_to_deliver_detects_changed_content_against_a_fingerprint_stored_in_format_1
    p17_a_stored_fingerprint_in_an_unknown_format_causes_a_transient_error
    p17_a_stored_fingerprint_in_an_unknown_format_does_not_dead_letter_the_message
    p17_an_external_call_is_not_made_if_its_stored_fingerprint_has_an_unknown_format
}

#[idempotent(
    key = "id",
    consumer = "payments",
    allow_shared_consumer,
    fingerprint = "(cents, \"EUR\")",
    attempts = 1
)]
async fn with_attempts<DB: Db>(_: &mut Tx<'_, DB>, id: &str, cents: i64) -> Result<(), Transparent> {
    Ok(())
}

const ONCE: Provider = Provider::once();

#[idempotent(
    key = "id",
    consumer = "payments",
    allow_shared_consumer,
    fingerprint = "(cents, \"EUR\")"
)]
async fn with_effect<DB: Db>(
    _: &mut Tx<'_, DB>,
    id: &str,
    cents: i64,
    #[effect(via = "ONCE", call = "std::future::ready(Err::<u8, _>(Failed::unknown(\"called\")))")] charge: u8,
) -> Result<(), Error> {
    let _ = charge;
    Ok(())
}

/// Hides the library's error from the chain of sources.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Transparent(#[from] Error);

/// Delivers the stored message of [`pay`] in every way. Returns whether each saw a duplicate.
async fn every_way<DB: Db>(pool: &Pool<DB>, cents: i64) -> Vec<Result<bool, Error>> {
    let memory = Memory::new(pool, 10, Duration::from_hours(1));
    let received = Received::new("").redelivered(true);
    let mut outer = pool.begin().await.unwrap();
    let joined = pay(&mut outer, "evt-1", cents).await;
    outer.rollback().await.unwrap();
    let by_worker = pay(&mut Worker::new(pool), "evt-1", cents).await;
    let outcomes = [
        pay(pool, "evt-1", cents).await,
        by_worker,
        joined,
        pay(&memory, "evt-1", cents).await,
        pay(&memory, "evt-1", cents).await,
        (with_attempts(received.on(pool), "evt-1", cents).await).map_err(|error| error.0),
        Box::pin(with_effect(pool, "evt-1", cents)).await,
    ];
    let mut results = Vec::from(outcomes.map(|outcome| outcome.map(|outcome| outcome.is_duplicate())));
    let by_hand = Delivery::of("payments", "evt-1").fingerprint((cents, "EUR"));
    results.push((by_hand.claim(pool).await).map(|claimed| matches!(claimed, idem::Claimed::Duplicate)));
    let mut batch = Batch::of("payments");
    batch.push("evt-1").fingerprint((cents, "EUR"));
    results.push(batch.claim(pool).await.map(|batch| batch.fresh.is_empty()));
    results
}

async fn p17_each_way_to_deliver_detects_changed_content_against_a_fingerprint_stored_in_format_1<DB: Inspect>() {
    let database = Database::<DB>::of(1).await;
    idem::migrate(&database.pool).await.unwrap();
    let same = every_way(&database.pool, CENTS).await;
    assert!(same.iter().all(|result| matches!(result, Ok(true))), "{same:?}");
    let other = every_way(&database.pool, CENTS + 1).await;
    assert!(
        other.iter().all(|result| matches!(result, Err(Error::Mismatch))),
        "{other:?}"
    );
}

/// Replaces the stored fingerprint of [`pay`].
async fn store<DB: Db>(pool: &Pool<DB>, hex: &str) {
    let bytes = match DB::with_days(pool) {
        Some(_) => format!("decode('{hex}', 'hex')"),
        None => format!("x'{hex}'"),
    };
    let update = format!("UPDATE processed_messages SET fingerprint = {bytes} WHERE consumer = 'payments'");
    DB::execute(pool, &update).await;
}

fn is_unknown(error: &Error) -> bool {
    error.is_transient() && error.to_string().contains("newer release")
}

async fn p17_a_stored_fingerprint_in_an_unknown_format_causes_a_transient_error<DB: Inspect>() {
    let database = Database::<DB>::of(NEWEST).await;
    for unknown in ["02".repeat(31), "01".repeat(30), String::new()] {
        store(&database.pool, &unknown).await;
        for result in every_way(&database.pool, CENTS).await {
            assert!(result.as_ref().is_err_and(is_unknown), "{unknown}: {result:?}");
        }
    }
    let without = crate::program::deliver(&database.pool, Delivery::of("payments", "evt-1"));
    assert_eq!(without.await, Seen::Duplicate, "this one compares nothing");
}

async fn p17_a_stored_fingerprint_in_an_unknown_format_does_not_dead_letter_the_message<DB: Inspect>() {
    let database = Database::<DB>::of(NEWEST).await;
    let pool = &database.pool;
    store(pool, &"02".repeat(31)).await;
    for attempt in [1, 2, 1000] {
        let received = || Received::new("").attempt(attempt);
        let counted = received();
        let uncounted = received();
        let verdicts = [
            counted.verdict(&with_attempts(counted.on(pool), "evt-1", CENTS).await),
            uncounted.verdict(&pay(pool, "evt-1", CENTS).await),
            uncounted.verdict(&pay(pool, "evt-1", CENTS).await.map_err(Transparent)),
            uncounted.verdict(&pay(pool, "evt-1", CENTS).await.map_err(sqlx::Error::from)),
        ];
        // An outage would pause the consumer's other messages.
        let waits = |verdict: &Verdict| {
            matches!(verdict, Verdict::Redeliver { .. }) && verdict.reason() == idem::failures::Reason::InFlight
        };
        assert!(verdicts.iter().all(waits), "{verdicts:?}");
    }
    let letters = DeadLetters::new(pool).count(&Filter::all().consumer("payments")).await;
    assert_eq!(letters.unwrap(), 0);
    let attempts = "SELECT failures, crashes FROM idem_attempts WHERE consumer = 'payments'";
    assert_eq!(DB::texts(pool, attempts).await, [""; 0]);
}

async fn p17_an_external_call_is_not_made_if_its_stored_fingerprint_has_an_unknown_format<DB: Inspect>() {
    let database = Database::<DB>::of(NEWEST).await;
    let update = format!("UPDATE idem_effects SET fingerprint = '{}'", "02".repeat(31));
    DB::execute(&database.pool, &update).await;
    let bank = Bank::new(Script::Succeeds);
    for id in ["stranded", "unanswered"] {
        let error = effects::deliver(&database.pool, id, CENTS, &bank).await.unwrap_err();
        assert!(Error::find(&*error).is_some_and(is_unknown), "{id}: {error}");
    }
    assert_eq!(*bank.calls.lock().unwrap(), []);
}
