//! Effects on each kind of source.

use idem_tests::{Proxy, Wire};
use sqlx::{Connection as _, Executor as _};

use super::world::*;

/// The same applies to a connection without autocommit.
#[tokio::test]
async fn p13_an_external_call_is_refused_on_a_connection_with_an_open_transaction() {
    let world = World::new(Once).await;
    let mut conn = Conn::connect(&world.fixture.url).await.unwrap();
    let order = (&world.bank, 5, SUCCEED);
    let is_refused = |result: sqlx::Result<_>| matches!(Error::find(&result.unwrap_err()), Some(Error::Combination(_)));
    let mut transaction = conn.begin().await.unwrap();
    assert!(is_refused(once(&mut *transaction, "m1", order).await));
    transaction.rollback().await.unwrap();
    let manual = (WIRE == Some(Wire::MySql)).then_some(("SET autocommit = 0", "SET autocommit = 1"));
    for (open, close) in [("BEGIN; INSERT INTO receipts VALUES (9)", "COMMIT")]
        .into_iter()
        .chain(manual)
    {
        conn.execute(open).await.unwrap();
        assert!(is_refused(once(&mut conn, "m1", order).await));
        conn.execute(close).await.unwrap();
    }
    assert_eq!(world.tally().await, [0, 0, 0, 1], "the caller's transaction is intact");
    assert_eq!(end(once(&mut conn, "m1", order).await), Charged(1));
}

#[tokio::test]
async fn p13_a_call_is_durably_recorded_even_if_the_pooled_connection_had_an_open_transaction() {
    let world = World::new(Once).await;
    world
        .run(if WIRE == Some(Wire::MySql) {
            "SET autocommit = 0"
        } else {
            "BEGIN"
        })
        .await;
    if WIRE.is_none() {
        assert_eq!((world.deliver().await, world.bank.calls().len()), (Other, 0));
    }
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
    assert_eq!(
        world
            .fixture
            .pool(1)
            .await
            .fetch_all("SELECT 1 FROM idem_effects")
            .await
            .unwrap()
            .len(),
        1
    );
}

/// SQLite has no round trips to cut.
#[tokio::test]
async fn an_external_call_completes_even_if_the_response_to_a_ledger_write_is_lost() {
    #[idempotent(key = "id", consumer = "plain", in_flight = "fail")]
    async fn plain(#[tx] tx: &mut Conn, id: &str) -> sqlx::Result<usize> {
        receipt(tx, 0, SUCCEED).await
    }
    let world = World::new(Once).await;
    let order = (&world.bank, 5, SUCCEED);
    if let Some(wire) = WIRE {
        let proxy = Proxy::start(wire, &world.fixture.url, Duration::ZERO).await;
        let options = world.fixture.options(1).test_before_acquire(false);
        let mut worker = idem::Worker::new(&options.connect(&proxy.url(&world.fixture.url)).await.unwrap());
        for (charge, statement) in [(1, "INSERT INTO idem_effects"), (2, "state = 'done'")] {
            proxy.cut_answer_to(statement);
            assert_eq!(
                (end(once(&mut worker, statement, order).await), proxy.has_cut()),
                (Charged(charge), true)
            );
        }
    }
    let memory = idem::Memory::new(&world.pool, 10, LEASE);
    assert!(
        once(idem::Unprepared(&memory), "m4", order)
            .await
            .unwrap()
            .is_processed()
    );
    world.run("DROP TABLE idem_effects").await;
    assert_eq!(end(once(&memory, "m4", order).await), Duplicate);
    assert_eq!(
        end(plain(&world.pool, "m5").await),
        Charged(0),
        "a handler without effects pays nothing"
    );
}

/// The pool has one connection, which the waiting delivery must not keep.
#[tokio::test]
async fn a_call_over_the_concurrency_limit_waits_without_a_ledger_row_or_a_connection() {
    const NARROW: Provider = ONCE.concurrency(1);
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
    async fn narrow(
        #[tx] tx: &mut Conn,
        id: &str,
        bank: &Bank,
        #[effect(via = NARROW, call = "bank.charge(key, 5)")] charge: usize,
    ) -> sqlx::Result<usize> {
        receipt(tx, charge, SUCCEED).await
    }
    let world = World::new(Once).await;
    let deliver = async |id| end(Box::pin(narrow(&world.pool, id, &world.bank)).await);
    let first = world.hold(Step::DelayRequest, deliver("m1")).await;
    let mut second = Box::pin(deliver("m2"));
    let mut cancelled = Box::pin(deliver("m3"));
    // The pool is fair, so each of these queries lets the deliveries have its connection first.
    let records = async {
        for _ in 0..20 {
            world.run(SUCCEED).await;
        }
        world.pool.fetch_all("SELECT 1 FROM idem_effects").await.unwrap().len()
    };
    tokio::select! {
        biased;
        ended = &mut second => panic!("{ended:?}"),
        ended = &mut cancelled => panic!("{ended:?}"),
        records = records => assert_eq!((records, world.bank.calls().len()), (1, 1)),
    }
    drop(cancelled);
    assert_eq!(tokio::join!(first, second), (Charged(1), Charged(2)));
    assert_eq!(deliver("m3").await, Charged(3));
}
