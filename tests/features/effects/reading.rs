//! Effects with `read`, which decides from the database what to send, or to skip the call.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use idem::effects::Filter;
use idem::failures::Reason;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, Pool, Row as _};

use super::world::*;

/// What the body records if it is told that the call was skipped.
const SKIPPED: End = Charged(0);
const DUE: &str = "SELECT amount FROM invoices";
const PAID: &str = "SELECT amount FROM invoices WHERE amount < 0";

/// What one delivery's `read` and body do.
#[derive(Clone, Copy)]
struct Plan<'a> {
    shop: &'a Shop,
    query: &'a str,
    is_read_delayed: bool,
    then: &'a str,
}

struct Shop {
    world: World,
    reads: AtomicUsize,
    /// Holds deliveries up outside their call.
    brake: Bank,
}

async fn due(conn: &mut Conn, plan: Plan<'_>) -> anyhow::Result<Option<u32>> {
    plan.shop.reads.fetch_add(1, Relaxed);
    let row = conn.fetch_optional(AssertSqlSafe(plan.query)).await?;
    if plan.is_read_delayed {
        plan.shop.brake.delay().await;
    }
    Ok(row.map(|row| u32::try_from(row.get::<i64, _>(0)).unwrap()))
}

async fn record(tx: &mut Conn, sent: Option<usize>, plan: Plan<'_>) -> sqlx::Result<usize> {
    let sent = receipt(tx, sent.unwrap_or(0), plan.then).await?;
    if plan.then == STALL {
        plan.shop.brake.delay().await;
    }
    Ok(sent)
}

macro_rules! handlers {
    ($($name:ident $provider:ident ($($more:tt)*) ($($named:tt)*) $($find:ident)?;)*) => {$(
        #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail", $($more)*)]
        async fn $name(
            #[tx] tx: &mut Conn,
            id: &str,
            plan: Plan<'_>,
            #[effect($($named)* via = $provider, read = "due(tx, plan)", call = "plan.shop.world.bank.charge(key, *request)" $(, $find = "plan.shop.world.bank.find(key)")?)]
            charge: Option<usize>,
        ) -> sqlx::Result<usize> {
            record(tx, charge, plan).await
        }
    )*};
}

handlers! {
    remind KEYED () ();
    remind_once ONCE () ();
    remind_with_find ONCE () () find;
    remind_counted KEYED (attempts = 2) ();
    remind_together KEYED (coalesce, isolation = "read committed") ();
}

impl Shop {
    async fn new(column: Column) -> Self {
        let world = World::new(column).await;
        world.run("CREATE TABLE invoices (amount bigint NOT NULL)").await;
        world.run("INSERT INTO invoices VALUES (5)").await;
        let (reads, brake) = Default::default();
        Self { world, reads, brake }
    }

    fn plan<'a>(&'a self, query: &'a str, then: &'a str) -> Plan<'a> {
        let shop = self;
        let is_read_delayed = false;
        Plan {
            shop,
            query,
            is_read_delayed,
            then,
        }
    }

    async fn deliver(&self, query: &str, then: &str) -> End {
        self.deliver_on(&self.world.pool, self.plan(query, then)).await
    }

    async fn deliver_on(&self, pool: &Pool<Db>, plan: Plan<'_>) -> End {
        end(match self.world.column {
            Keyed | KeyedWithFind => Box::pin(remind(pool, "m1", plan)).await,
            Once => Box::pin(remind_once(pool, "m1", plan)).await,
            OnceWithFind => Box::pin(remind_with_find(pool, "m1", plan)).await,
        })
    }

    /// Like [`World::hold`], for a delay outside the call.
    async fn hold<'a, T: std::fmt::Debug>(&'a self, delivery: impl Future<Output = T> + 'a) -> impl Future<Output = T> {
        let mut delivery = Box::pin(delivery);
        tokio::select! {
            ended = &mut delivery => panic!("{ended:?}"),
            () = self.brake.is_delayed.notified() => {}
        }
        async {
            self.brake.go_on.notify_one();
            delivery.await
        }
    }

    fn reads(&self) -> usize {
        self.reads.load(Relaxed)
    }
}

fn delayed(plan: Plan<'_>) -> Plan<'_> {
    Plan {
        is_read_delayed: true,
        ..plan
    }
}

/// A duplicate does not run `read` at all.
#[tokio::test]
async fn the_external_call_is_skipped_when_the_read_hook_returns_none() {
    let shop = Shop::new(Keyed).await;
    assert_eq!(
        (shop.deliver(PAID, SUCCEED).await, shop.deliver(DUE, SUCCEED).await),
        (SKIPPED, Duplicate)
    );
    assert_eq!((shop.reads(), shop.world.tally().await), (1, [0, 0, 0, 1]));
    let entries = Ledger::new(&shop.world.pool).list(&Filter::all(), 9).await.unwrap();
    assert!(entries.iter().all(|entry| !entry.status.is_unsettled()), "{entries:?}");
}

/// The pool has one connection, which the update needs during the call.
#[tokio::test]
async fn p13_the_read_hook_runs_on_each_delivery_until_the_provider_is_called() {
    let shop = Shop::new(Keyed).await;
    assert_eq!(
        (shop.deliver(PAID, FAIL).await, shop.deliver(PAID, FAIL).await),
        (Other, Other)
    );
    let calling = shop.world.hold(Step::DelayRequest, shop.deliver(DUE, FAIL)).await;
    shop.world.run("DELETE FROM invoices").await;
    assert_eq!((calling.await, shop.deliver(DUE, SUCCEED).await), (Other, Charged(1)));
    assert_eq!((shop.reads(), shop.world.amounts()), (3, vec![5]));
}

#[tokio::test]
async fn p13_the_read_hook_does_not_run_again_after_a_call_that_may_have_succeeded() {
    for (column, expected, amounts) in [
        (Keyed, Charged(1), &[5, 5][..]),
        (Once, Uncertain, &[5]),
        (OnceWithFind, Charged(1), &[5]),
    ] {
        for query in [PAID, "SELECT amount + 1 FROM invoices"] {
            let shop = Shop::new(column).await;
            drop(shop.world.hold(Step::DelayAnswer, shop.deliver(DUE, SUCCEED)).await);
            assert_eq!(shop.deliver(query, SUCCEED).await, InFlight);
            shop.world.pass(LEASE).await;
            assert_eq!(shop.deliver(query, SUCCEED).await, expected);
            assert_eq!(
                (shop.reads(), shop.world.bank.charges(), &*shop.world.amounts()),
                (1, 1, amounts)
            );
        }
    }
}

#[tokio::test]
async fn p13_a_call_that_may_have_succeeded_is_retried_until_answered_even_if_no_longer_needed() {
    let shop = Shop::new(Keyed).await;
    for step in [Step::LoseAnswer, Step::Reject] {
        shop.world.bank.then(step);
        assert_eq!(shop.deliver(DUE, SUCCEED).await, Unknown);
    }
    assert_eq!((shop.deliver(PAID, SUCCEED).await, shop.reads()), (Charged(1), 1));
}

#[tokio::test]
async fn p13_the_read_hook_runs_again_once_the_earlier_call_is_known_to_have_failed() {
    for way in ["rejected", "declined", "never", "settled"] {
        for (query, expected, amounts) in [
            (PAID, SKIPPED, &[5][..]),
            ("SELECT amount + 1 FROM invoices", Charged(1), &[5, 6]),
        ] {
            let mut shop = Shop::new(if way == "never" { OnceWithFind } else { Once }).await;
            shop.world.bank.cancels = true;
            shop.world.bank.then(match way {
                "rejected" => Step::Reject,
                "declined" => Step::Decline,
                _ => Step::Spoil,
            });
            shop.deliver(DUE, SUCCEED).await;
            if way == "settled" {
                let settled = Ledger::new(&shop.world.pool).settle_not_done(&shop.world.key()).await;
                assert_eq!(settled.unwrap(), Settled::Now);
            }
            assert_eq!(
                (shop.deliver(query, SUCCEED).await, &*shop.world.amounts()),
                (expected, amounts),
                "{way}"
            );
            assert_eq!(
                shop.world.tally().await[1],
                amounts.len(),
                "another request has another key"
            );
        }
    }
}

#[tokio::test]
async fn p13_a_lost_calls_request_is_rebuilt_only_once_the_call_can_no_longer_take_effect() {
    const SETTLING: Provider = ONCE.settles_within(DAY);
    handlers! { settling SETTLING () () find; }
    let shop = Shop::new(Once).await;
    let deliver = async || end(Box::pin(settling(&shop.world.pool, "m1", shop.plan(DUE, SUCCEED))).await);
    drop(shop.world.hold(Step::DelayRequest, deliver()).await);
    shop.world.run("UPDATE invoices SET amount = 6").await;
    shop.world.pass(LEASE).await;
    assert_eq!((deliver().await, shop.reads()), (InFlight, 1));
    shop.world.pass(DAY).await;
    assert_eq!((deliver().await, shop.world.amounts()), (Charged(1), vec![5, 6]));
}

#[tokio::test]
async fn p13_a_call_is_not_skipped_if_another_delivery_starts_it_while_the_read_hook_runs() {
    for (then, expected) in [(Step::DelayAnswer, InFlight), (Step::Answer, Charged(1))] {
        let shop = Shop::new(Keyed).await;
        let other = shop.world.fixture.pool(1).await;
        let skipping = shop
            .hold(shop.deliver_on(&other, delayed(shop.plan(PAID, SUCCEED))))
            .await;
        if then == Step::Answer {
            assert_eq!(shop.deliver(DUE, FAIL).await, Other);
        } else {
            drop(shop.world.hold(then, shop.deliver(DUE, SUCCEED)).await);
        }
        assert_eq!(skipping.await, expected);
    }
}

/// The second effect holds the first delivery up between its skip and its transaction.
#[tokio::test]
async fn p13_a_delivery_that_skipped_the_call_fails_if_another_delivery_makes_the_call_first() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
    async fn both(
        tx: &mut idem::Tx<'_, Db>,
        id: &str,
        plan: Plan<'_>,
        #[effect(via = KEYED, read = due(tx, plan), call = plan.shop.world.bank.charge(key, *request))] charge: Option<
            usize,
        >,
        #[effect(via = KEYED, call = plan.shop.brake.charge(key, 1))] _later: usize,
    ) -> sqlx::Result<usize> {
        record(tx, charge, plan).await
    }
    let shop = Shop::new(Keyed).await;
    let deliver = async |query| end(Box::pin(both(&shop.world.pool, "m1", shop.plan(query, SUCCEED))).await);
    shop.brake.then(Step::DelayAnswer);
    let skipping = shop.hold(deliver(PAID)).await;
    assert_eq!((deliver(DUE).await, shop.world.bank.charges()), (InFlight, 1));
    assert_eq!((skipping.await, deliver(PAID).await), (InFlight, Charged(1)));
    assert_eq!(shop.world.tally().await, [1; 4]);
}

#[tokio::test]
async fn p13_the_provider_is_not_called_while_a_delivery_that_skipped_the_call_is_running() {
    let shop = Shop::new(Keyed).await;
    let other = shop.world.fixture.pool(1).await;
    assert_eq!(shop.deliver(PAID, FAIL).await, Other);
    // The rival has seen the row as it is when the body begins.
    let mut rival = Box::pin(
        shop.hold(shop.deliver_on(&other, delayed(shop.plan(DUE, SUCCEED))))
            .await,
    );
    let skipping = shop.hold(shop.deliver(PAID, STALL)).await;
    // The rival waits for a lock, which nothing shows. If it is slower than this, the test only proves less.
    assert!(
        tokio::time::timeout(Duration::from_millis(300), &mut rival)
            .await
            .is_err()
    );
    assert_eq!(tokio::join!(skipping, rival), (SKIPPED, InFlight));
    assert_eq!(shop.world.tally().await, [0, 0, 0, 1]);
}

#[tokio::test]
async fn p13_a_worker_that_dies_in_or_after_the_read_hook_does_not_block_the_redelivery() {
    let shop = Shop::new(Once).await;
    drop(
        shop.hold(shop.deliver_on(&shop.world.pool, delayed(shop.plan(DUE, SUCCEED))))
            .await,
    );
    drop(shop.hold(shop.deliver(PAID, STALL)).await);
    let mut conn = Conn::connect(&shop.world.fixture.url).await.unwrap();
    drop(
        shop.hold(remind_once(&mut conn, "m1", delayed(shop.plan(DUE, SUCCEED))))
            .await,
    );
    assert_eq!(
        end(Box::pin(remind_once(&mut conn, "m1", shop.plan(DUE, SUCCEED))).await),
        Charged(1)
    );
    assert_eq!(shop.world.tally().await, [1; 4]);
}

/// Its status is `stranded`.
#[tokio::test]
async fn p13_a_call_that_succeeds_after_its_message_was_processed_without_it_is_marked_stranded() {
    let shop = Shop::new(Once).await;
    let late = shop.world.hold(Step::DelayRequest, shop.deliver(DUE, SUCCEED)).await;
    shop.world.pass(LEASE).await;
    let settled = Ledger::new(&shop.world.pool).settle_not_done(&shop.world.key()).await;
    assert_eq!(
        (settled.unwrap(), shop.deliver(PAID, SUCCEED).await),
        (Settled::Now, SKIPPED)
    );
    late.await;
    assert_eq!(shop.world.status_of(shop.world.key()).await, "stranded");
}

#[tokio::test]
async fn p13_a_renamed_call_cannot_be_skipped_if_it_was_already_made_under_its_old_name() {
    handlers! {
        before KEYED () (name = "notice",);
        renamed KEYED () (name = "reminder",);
    }
    let shop = Shop::new(Keyed).await;
    let result = Box::pin(before(&shop.world.pool, "m1", shop.plan(DUE, FAIL))).await;
    assert_eq!(end(result), Other);
    let result = Box::pin(renamed(&shop.world.pool, "m1", shop.plan(PAID, SUCCEED))).await;
    assert_refused(result, &["name = \"notice\""]);
}

/// A `read` that fails counts as an attempt.
#[tokio::test]
async fn a_read_hook_that_writes_to_the_database_is_refused() {
    let shop = Shop::new(Keyed).await;
    let writes = shop.plan("INSERT INTO receipts VALUES (9)", SUCCEED);
    assert_refused(
        Box::pin(remind(&shop.world.pool, "m1", writes)).await,
        &["`read`", "may only read"],
    );
    assert_eq!(shop.world.tally().await, [0; 4]);
    let received = Received::new("m1").policy(&idem::Policy::new());
    let result = Box::pin(remind_counted(
        received.on(&shop.world.pool),
        "m1",
        shop.plan("SELECT )", SUCCEED),
    ))
    .await;
    assert_eq!(received.verdict(&result).reason(), Reason::GivenUp);
    let letters = idem::DeadLetters::new(&shop.world.pool);
    letters.replay(&idem::failures::Filter::all()).await.unwrap();
    let replay = idem::DeadLetters::worker(&shop.world.pool).on("billing", async |letter| {
        remind_counted(letter.source(), "m1", shop.plan(PAID, SUCCEED)).await
    });
    assert_eq!(
        (replay.run_once().await.unwrap().done, shop.world.tally().await),
        (1, [0, 0, 0, 1])
    );
}

#[tokio::test]
async fn the_read_hook_works_with_workers_shared_transactions_and_spawned_tasks() {
    let task = tokio::spawn(async {
        let shop = Shop::new(Keyed).await;
        let mut worker = idem::Worker::new(&shop.world.pool);
        for (id, query, expected) in [("a", PAID, SKIPPED), ("b", DUE, Charged(1)), ("c", PAID, SKIPPED)] {
            assert_eq!(
                end(Box::pin(remind(&mut worker, id, shop.plan(query, SUCCEED))).await),
                expected
            );
        }
        drop(worker);
        let workers = idem::delivery::Workers::new(&shop.world.fixture.pool(2).await, 2);
        let ids: Vec<String> = (0..12).map(|id| id.to_string()).collect();
        let mut all = Vec::new();
        for (at, id) in ids.iter().enumerate() {
            all.push(Box::pin(remind_together(
                workers.clone(),
                id,
                shop.plan([PAID, DUE][at % 2], SUCCEED),
            )));
        }
        for (at, result) in futures_util::future::join_all(all).await.into_iter().enumerate() {
            assert_eq!(result.unwrap().value() == Some(0), at % 2 == 0);
        }
        shop.world.tally().await
    });
    assert_eq!(task.await.unwrap(), [7, 7, 7, 15]);
}
