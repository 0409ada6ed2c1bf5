//! What the ledger lists, and when the pruner removes its rows.

use idem::effects::{Filter, Status};
use idem::retention::{Archive, Days, Windows};
use idem::{DeadLetters, Pruner};
use sqlx::{AssertSqlSafe, Executor as _};

use super::world::*;

const WEEK: Duration = Duration::from_hours(7 * 24);

impl World {
    /// The status of the only entry, which each way to read the ledger must agree on.
    async fn status(&self) -> Status {
        let ledger = Ledger::new(&self.pool);
        let entry = ledger.show(&self.bank.calls().pop().unwrap().0).await.unwrap().unwrap();
        let filter = Filter::all().consumer("billing").message("m1").status(entry.status);
        assert_eq!(ledger.list(&filter, 9).await.unwrap(), std::slice::from_ref(&entry));
        let is_open = entry.status != Status::Applied;
        assert_eq!(ledger.count(&Filter::all()).await.unwrap(), u64::from(is_open));
        entry.status
    }

    fn pruner(&self) -> Pruner<Db> {
        Pruner::new(&self.pool)
            .windows(Windows::new().default_window(WEEK))
            .chunk(2)
    }

    /// The numbers of claims and of effects that a run removes.
    async fn prune(&self) -> [u64; 2] {
        let pruned = self.pruner().run_once().await.unwrap();
        [pruned.claims, pruned.effects]
    }

    async fn outlast_the_window(&self) {
        self.pass(WEEK + DAY).await;
        self.run("UPDATE processed_messages SET processed_at = '2001-01-01 00:00:00'")
            .await;
    }

    /// Runs the effect, and then the transaction if `is_processed`.
    async fn charge(&self, delivery: Delivery<'_>, is_processed: bool) {
        let bank = &self.bank;
        let effect = Effect::new(
            "charge",
            ONCE,
            &5,
            |call| async move { bank.charge(&call.key, 5).await },
        );
        delivery.effect(&self.pool, effect).await.unwrap().unwrap();
        if is_processed {
            let _ = delivery
                .once(&self.pool, async |_: &mut Conn| anyhow::Ok(()))
                .await
                .unwrap();
        }
    }

    async fn rows(&self, from: &str) -> usize {
        let select = AssertSqlSafe(format!("SELECT 1 FROM {from}"));
        self.pool.fetch_all(select).await.unwrap().len()
    }
}

#[tokio::test]
async fn the_ledger_reports_the_right_status_at_each_stage_of_an_external_call() {
    let world = World::new(Keyed).await;
    assert_eq!(world.deliver_after(Step::Reject).await, Rejected);
    assert_eq!(world.status().await, Status::NotDone);
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
    assert_eq!(
        (world.status().await, world.deliver().await),
        (Status::InFlight, InFlight)
    );
    world.pass(LEASE).await;
    assert_eq!(world.status().await, Status::Unanswered);
    world.pass(DAY).await;
    assert_eq!((world.status().await, world.deliver().await), (Status::TooOld, TooOld));

    for (column, step) in [(Once, Step::LoseAnswer), (Keyed, Step::Spoil)] {
        let world = World::new(column).await;
        assert_eq!(
            (world.deliver_after(step).await, world.status().await),
            (Uncertain, Status::Uncertain)
        );
    }

    let world = World::new(Once).await;
    world.deliver_with(&world.pool, 5, FAIL).await;
    assert_eq!(world.status().await, Status::InFlight);
    world.pass(LEASE).await;
    assert_eq!(world.status().await, Status::Stranded);
    assert_eq!(
        (world.deliver().await, world.status().await),
        (Charged(1), Status::Applied)
    );
}

#[tokio::test]
async fn ledger_entries_can_be_listed_by_page_and_by_dead_letter() {
    let world = World::new(Once).await;
    let ledger = Ledger::new(&world.pool);
    let letters = DeadLetters::new(&world.pool);
    let action = || Delivery::with_business_key("billing", "m3", "invoice");
    for delivery in [Delivery::of("billing", "m1"), Delivery::of("billing", "m2"), action()] {
        world.charge(delivery, false).await;
    }
    world.run("UPDATE idem_effects SET first_at = 1").await;
    let all = ledger.list(&Filter::all(), 9).await.unwrap();
    assert_eq!(ledger.list(&Filter::all().after(&all[0]), 1).await.unwrap(), all[1..2]);
    letters.put(action(), &Received::new(""), "refused").await.unwrap();
    let [entry] = ledger
        .list(&Filter::all().letter(1), 9)
        .await
        .unwrap()
        .try_into()
        .unwrap();
    assert_eq!(
        (&*entry.message, &*entry.request, entry.result.as_deref(), entry.status),
        ("|invoice", "5", Some("3"), Status::Stranded)
    );
}

#[tokio::test]
async fn p12_a_calls_ledger_row_is_pruned_no_earlier_than_its_messages_claim() {
    let world = World::new(Once).await;
    for id in 0..5 {
        world.charge(Delivery::of("billing", id), true).await;
    }
    world.charge(Delivery::of("mail", 0), true).await;
    world
        .charge(Delivery::with_business_key("billing", "m1", "invoice"), true)
        .await;
    world.pass(2 * WEEK).await;
    world
        .run("UPDATE processed_messages SET processed_at = '2001-01-01 00:00:00' WHERE message_id <> '4'")
        .await;
    assert_eq!(
        world.prune().await,
        [6, 5],
        "one claim is young, and business keys are kept"
    );
    world.outlast_the_window().await;
    assert_eq!(world.prune().await, [1, 1]);
    let pruned = world
        .pruner()
        .business_window("billing", WEEK)
        .run_once()
        .await
        .unwrap();
    assert_eq!(
        (pruned.claims, pruned.effects, world.rows("idem_effects").await),
        (1, 1, 0)
    );
}

#[tokio::test]
async fn p13_a_call_that_may_have_succeeded_is_never_pruned_while_its_message_is_unprocessed() {
    for (step, then, removed) in [
        (Some(Step::LoseAnswer), SUCCEED, 0),
        (None, FAIL, 0),
        (Some(Step::Decline), SUCCEED, 1),
    ] {
        let world = World::new(Once).await;
        step.inspect(|step| world.bank.then(*step));
        world.deliver_with(&world.pool, 5, then).await;
        let letters = DeadLetters::new(&world.pool);
        letters
            .put(Delivery::of("billing", "m1"), &Received::new(""), "refused")
            .await
            .unwrap();
        world.outlast_the_window().await;
        assert_eq!(world.prune().await, [0, 0], "its letter may be replayed");
        letters.discard(&idem::failures::Filter::all()).await.unwrap();
        world.outlast_the_window().await;
        assert_eq!(world.prune().await, [1, removed]);
    }
}

#[tokio::test]
async fn p13_a_message_whose_claim_was_deleted_runs_again_without_calling_the_provider() {
    let world = World::new(Once).await;
    world.deliver().await;
    assert_eq!(world.prune().await, [0, 0]);
    world.run("DELETE FROM processed_messages").await;
    assert_eq!(world.prune().await, [0, 0], "the window still holds");
    assert_eq!(world.deliver_with(&world.pool, 5, FAIL).await, Other);
    world.outlast_the_window().await;
    assert_eq!((world.prune().await, world.status().await), ([0, 0], Status::Stranded));
    assert_eq!((world.deliver().await, world.bank.charges()), (Charged(1), 1));
}

#[tokio::test]
async fn a_call_marked_as_undone_is_made_again_with_a_new_idempotency_key() {
    let world = World::new(Keyed).await;
    let ledger = Ledger::new(&world.pool);
    world.deliver_with(&world.pool, 5, FAIL).await;
    assert_eq!(ledger.settle_undone(&world.key()).await.unwrap(), Settled::NotStranded);
    world.outlast_the_window().await;
    assert_eq!(ledger.settle_undone(&world.key()).await.unwrap(), Settled::Now);
    assert_eq!((world.prune().await, world.status().await), ([0, 0], Status::NotDone));
    assert_eq!((world.deliver().await, world.tally().await), (Charged(2), [2, 2, 2, 1]));
    world.pass(LEASE).await;
    assert_eq!(
        ledger.settle_undone(&world.bank.calls()[1].0).await.unwrap(),
        Settled::NotStranded
    );
}

#[tokio::test]
async fn the_pruner_removes_no_claim_if_it_cannot_update_the_ledger() {
    let world = World::new(Once).await;
    world.deliver().await;
    world.outlast_the_window().await;
    world
        .run("ALTER TABLE idem_effects RENAME COLUMN applied TO hidden")
        .await;
    world.pruner().run_once().await.unwrap_err();
    assert_eq!(world.rows("processed_messages").await, 1);
}

#[tokio::test]
async fn the_pruner_archives_each_ledger_row_before_deleting_it() {
    let world = World::new(Once).await;
    let folder = tempfile::tempdir().unwrap();
    let prune = async |archive| {
        world
            .pruner()
            .archive(archive)
            .run_once()
            .await
            .map(|pruned| pruned.effects)
    };
    world.charge(Delivery::of("billing", "m1"), true).await;
    world.outlast_the_window().await;
    assert_eq!(prune(Archive::table()).await.unwrap(), 1);
    let row = format!("effect_key = '{}' AND request = '5' AND result = '1'", world.key());
    assert_eq!(world.rows(&format!("idem_effects_archive WHERE {row}")).await, 1);

    world.charge(Delivery::of("billing", "m2"), true).await;
    world.prune().await;
    world
        .run("DELETE FROM processed_messages; UPDATE idem_effects SET seen_at = 1, first_at = 1")
        .await;
    prune(Archive::json_lines(folder.path())).await.unwrap_err();
    let file = folder.path().join("claims.jsonl");
    assert_eq!(prune(Archive::json_lines(&file)).await.unwrap(), 1);
    assert_eq!(
        serde_json::from_slice::<serde_json::Value>(&std::fs::read(file).unwrap()).unwrap(),
        serde_json::json!({
            "consumer": "billing", "message_id": "m2", "effect": "charge", "state": "done", "request": "5", "result": "2",
            "effect_key": world.bank.calls()[1].0.to_string(), "first_at": "1",
        })
    );
}

#[tokio::test]
async fn p12_a_ledger_row_is_pruned_after_its_claims_partition_is_dropped() {
    let world = World::new(Once).await;
    // Only PostgreSQL has days; elsewhere the same is true of a claim that was removed by hand.
    let (delivery, table) = match (&world.pool as &dyn std::any::Any).downcast_ref::<sqlx::PgPool>() {
        Some(pool) => {
            Days::new(pool).create().await.unwrap();
            (
                Delivery::of("billing", "m1").time(std::time::SystemTime::now()),
                "processed_messages_by_day",
            )
        }
        None => (Delivery::of("billing", "m1"), "processed_messages"),
    };
    world.charge(delivery, true).await;
    world.pass(2 * WEEK).await;
    assert_eq!((world.prune().await, world.status().await), ([0, 0], Status::Applied));
    world.run(&format!("DELETE FROM {table}")).await;
    assert_eq!(world.prune().await, [0, 1]);
}
