//! Today's code recognises the claims of every format.

use std::time::Duration;

use idem::retention::Days;
use idem::{Delivery, Pruner};
use sqlx::{PgPool, Postgres};

use crate::data::before_and_after_migrate;
use crate::inspect::Inspect;
use crate::program::Seen::{self, Duplicate, Mismatch, Processed, Replayed, Stale};
use crate::program::fingerprints::{self, CENTS};
use crate::program::{claims, days, deliver};

on_each_database! {
    p17_a_message_processed_by_an_earlier_release_is_still_a_duplicate
    p17_changed_content_is_a_mismatch_against_a_fingerprint_stored_by_an_earlier_release
}

#[track_caller]
fn assert_all(seen: &[Seen], expected: &Seen) {
    assert!(
        !seen.is_empty() && seen.iter().all(|actual| actual == expected),
        "{seen:?}"
    );
}

/// The last delivery has the amount as its stored value.
#[track_caller]
fn assert_duplicates_and_a_replay(mut seen: Vec<Seen>) {
    assert_eq!(seen.pop(), Some(Replayed(CENTS.to_string())));
    assert_all(&seen, &Duplicate);
}

async fn p17_a_message_processed_by_an_earlier_release_is_still_a_duplicate<DB: Inspect>() {
    before_and_after_migrate::<DB>(1, async |pool, _| {
        assert_all(&claims::keys(pool).await, &Duplicate);
        assert_all(&claims::business_keys(pool).await, &Duplicate);
        let same_action = Delivery::with_business_key("actions", "evt-2", (4711, "charge"));
        assert_eq!(deliver(pool, same_action).await, Duplicate);
        assert_eq!(deliver(pool, Delivery::of("actions", "evt-1")).await, Duplicate);
        for (ahead, expected) in [(0, Duplicate), (-1, Stale), (1, Processed)] {
            assert_all(&claims::versions(pool, ahead).await, &expected);
        }
        let values = [
            format!("{:?}", claims::receipt()),
            format!("{:?}", Some(claims::TEXT)),
            "None".to_owned(),
        ];
        assert_eq!(claims::values(pool).await, values.map(Replayed));
        assert_duplicates_and_a_replay(fingerprints::deliver_all(pool, CENTS).await);
        let without = Delivery::of("keys", "a").fingerprint(CENTS);
        assert_eq!(deliver(pool, without).await, Duplicate, "it has no fingerprint");

        // The pruner can read when the claims were made.
        let pruner = Pruner::new(pool).window("keys", Duration::from_hours(100 * 365 * 24));
        assert_eq!(pruner.preview().await.unwrap().len(), 0);
        let due = pruner.window("keys", Duration::from_secs(1)).preview().await.unwrap();
        let keys = claims::keys(pool).await.len() as u64;
        assert_eq!(due[0].claims, keys - 1, "one key is another consumer's");
    })
    .await;
}

async fn p17_changed_content_is_a_mismatch_against_a_fingerprint_stored_by_an_earlier_release<DB: Inspect>() {
    before_and_after_migrate::<DB>(1, async |pool, _| {
        assert_all(&fingerprints::deliver_all(pool, CENTS + 1).await, &Mismatch);
        let same_action = |cents| Delivery::with_business_key("charges", "evt-2", "order-1").fingerprint(cents);
        assert_eq!(deliver(pool, same_action(CENTS + 1)).await, Mismatch);
        // The first of these keeps its own key, so the second meets fingerprints of two forms.
        for _ in 0..2 {
            assert_eq!(deliver(pool, same_action(CENTS)).await, Duplicate);
        }
    })
    .await;
}

/// The day on which the data was written, in days since 1970.
pub(crate) async fn day_of_writing(pool: &PgPool) -> u64 {
    let select = "SELECT day - date '1970-01-01' FROM processed_messages_by_day WHERE message_id = 'today'";
    Postgres::texts(pool, select).await[0].parse().unwrap()
}

#[tokio::test]
async fn p17_daily_partitions_from_an_earlier_release_deduplicate_until_they_expire() {
    before_and_after_migrate::<Postgres>(1, async |pool, _| {
        let today = day_of_writing(pool).await;
        assert_duplicates_and_a_replay(days::deliver_all(pool, today, CENTS).await);
        assert_all(&days::deliver_all(pool, today, CENTS + 1).await, &Mismatch);

        let days = Days::new(pool).retain(Duration::from_hours(100 * 365 * 24));
        assert_eq!(days.drop_expired().await.unwrap(), 0);
        assert!(days.retain(Duration::from_secs(1)).drop_expired().await.unwrap() >= 3);
        let yesterday = "SELECT message_id FROM processed_messages_by_day WHERE message_id = 'yesterday'";
        assert_eq!(Postgres::texts(pool, yesterday).await, [""; 0]);
    })
    .await;
}
