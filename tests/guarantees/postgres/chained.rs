//! A claim that is sent behind another delivery's COMMIT: neither delivery's fate may change the other's.

use std::pin::pin;
use std::time::Duration;

use futures_util::poll;
use idem::Error;
use idem::delivery::Workers;
use idem_tests::Proxy;
use idem_tests::consuming::until;
use sqlx::Connection as _;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::contract::*;

/// Text that occurs only in a packet with a chained claim.
const CHAINED: &str = "; COMMIT; BEGIN";

/// Deliveries that share one connection, as in a consumer.
struct Chain {
    test: Test,
    proxy: Proxy,
    workers: Workers<Db>,
}

impl Chain {
    async fn new() -> Self {
        let mut test = Test::new(1).await;
        let url = test.fixture.url.clone();
        let proxy = Proxy::start(db::WIRE.unwrap(), &url, Duration::ZERO).await;
        let options = test.fixture.options(3);
        let options = options.after_connect(|conn, _| Box::pin(run(conn, "SET lock_timeout = '5min'")));
        test.pool = options.connect(&proxy.url(&url)).await.unwrap();
        let workers = Workers::with_quota(&test.pool, 1, Some(1));
        Self { test, proxy, workers }
    }

    /// Runs a scenario with the keys of a first and a second message, and returns the packets of a run that has chained
    /// a claim. A connection returns to its pool once a second, and chains nothing at that moment, so the scenario is
    /// repeated with new keys if necessary. Its assertions have to hold in every run.
    async fn until_chained(&self, scenario: impl AsyncFn(&str, &str)) -> Vec<String> {
        for round in 0..50 {
            self.warm_up(round).await;
            scenario(&format!("first {round}"), &format!("second {round}")).await;
            let (_, packets) = self.proxy.take();
            if packets.iter().any(|packet| packet.contains(CHAINED)) {
                self.test.assert_pool_is_clean("after a chained claim").await;
                return packets;
            }
        }
        panic!("no claim was chained");
    }

    /// Delivers enough messages for the workers to know their session.
    async fn warm_up(&self, round: u32) {
        for number in 0..3 {
            let outcome = self.process(&format!("warm {round} {number}")).await;
            assert_eq!(outcome.unwrap(), Outcome::Processed(7));
        }
        let _ = self.proxy.take();
    }

    async fn process(&self, message: &str) -> Result<Outcome<u64>, Fail> {
        on_connection(self.workers.clone(), message, Body::Succeeds).await
    }

    /// Opens a connection that does not go through the proxy, and runs these statements on it.
    async fn aside(&self, statements: &str) -> Conn {
        let mut conn = Conn::connect(&self.test.fixture.url).await.unwrap();
        run(&mut conn, statements).await.unwrap();
        conn
    }

    /// Asserts that the message has neither a claim nor an effect, and that its redelivery is processed.
    async fn assert_is_still_to_do(&self, message: &str) {
        assert_eq!(self.test.effects_of(message).await, 0, "{message}");
        self.test.assert_all_or_nothing(message).await;
        assert_eq!(self.process(message).await.unwrap(), Outcome::Processed(7), "{message}");
    }

    async fn assert_is_done(&self, message: &str) {
        assert_eq!(self.test.effects_of(message).await, 1, "{message}");
        self.test.assert_all_or_nothing(message).await;
    }
}

#[tokio::test]
async fn p1_pipelining_a_commit_with_the_next_messages_claim_applies_both_messages_once() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, second: &str| {
        let outcomes = tokio::join!(chain.process(first), chain.process(second));
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(7));
        assert_eq!(outcomes.1.unwrap(), Outcome::Processed(7));
        chain.assert_is_done(first).await;
        chain.assert_is_done(second).await;
    };
    let packets = chain.until_chained(scenario).await;
    let claims: Vec<_> = packets.iter().filter(|packet| packet.contains("'second ")).collect();
    assert_eq!(claims.len(), 1, "the second message is claimed only once: {packets:?}");
}

#[tokio::test]
async fn p2_a_claim_pipelined_behind_the_commit_of_the_same_message_is_a_duplicate() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, _: &str| {
        let again = on_connection(chain.workers.clone(), first, Body::Panics);
        let outcomes = tokio::join!(chain.process(first), again);
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(7));
        assert_eq!(outcomes.1.unwrap(), Outcome::Duplicate);
        chain.assert_is_done(first).await;
    };
    chain.until_chained(scenario).await;
}

#[tokio::test]
async fn p9_a_commit_returns_while_the_claim_pipelined_behind_it_waits_for_a_lock() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, second: &str| {
        let claim = format!("INSERT INTO processed_messages (consumer, message_id) VALUES ('billing', '{second}')");
        let mut rival = chain.aside(&format!("BEGIN; {claim}")).await;
        let commit_and_release = async {
            let outcome = chain.process(first).await;
            run(&mut rival, "ROLLBACK").await.unwrap();
            outcome
        };
        let outcomes = tokio::join!(commit_and_release, chain.process(second));
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(7));
        assert_eq!(outcomes.1.unwrap(), Outcome::Processed(7));
        chain.assert_is_done(second).await;
    };
    chain.until_chained(scenario).await;
}

#[tokio::test]
async fn p3_a_commit_succeeds_even_if_the_claim_pipelined_behind_it_fails() {
    let chain = Chain::new().await;
    let refuse = "ALTER TABLE processed_messages ADD CHECK (message_id NOT LIKE 'second%')";
    chain.aside(refuse).await;
    let scenario = async |first: &str, second: &str| {
        let outcomes = tokio::join!(chain.process(first), chain.process(second));
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(7));
        let error = outcomes.1.unwrap_err();
        assert!(matches!(error, Fail::Delivery(Error::Database { .. })), "{error:?}");
        chain.assert_is_done(first).await;
        assert_eq!(chain.test.effects_of(second).await, 0);
    };
    chain.until_chained(scenario).await;
}

/// Has an effect, and then runs statements whose errors it ignores.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn misbehaves(#[tx] tx: &mut Conn, message: &str, statements: &str) -> Result<(), Fail> {
    effect(tx, message).await?;
    run(tx, statements).await.ok();
    Ok(())
}

#[tokio::test]
async fn p4_a_message_is_processed_even_if_the_commit_pipelined_before_its_claim_fails() {
    let chain = Chain::new().await;
    chain
        .aside("CREATE TABLE late (n int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        .await;
    for statements in ["SELECT 1 / 0", "ROLLBACK", "INSERT INTO late VALUES (1), (1)"] {
        chain.aside("TRUNCATE processed_messages, effects").await;
        let scenario = async |first: &str, second: &str| {
            let failing = misbehaves(chain.workers.clone(), first, statements);
            let outcomes = tokio::join!(failing, chain.process(second));
            assert!(outcomes.0.is_err(), "{statements}");
            assert_eq!(outcomes.1.unwrap(), Outcome::Processed(7), "{statements}");
            chain.assert_is_done(second).await;
            chain.assert_is_still_to_do(first).await;
        };
        chain.until_chained(scenario).await;
    }
}

#[tokio::test]
async fn p1_a_claim_pipelined_behind_a_commit_is_rolled_back_when_its_handler_fails() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, second: &str| {
        let failing = on_connection(chain.workers.clone(), second, Body::Fails);
        let outcomes = tokio::join!(chain.process(first), failing);
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(7));
        assert!(matches!(outcomes.1, Err(Fail::Refused)));
        chain.assert_is_done(first).await;
        chain.assert_is_still_to_do(second).await;
    };
    chain.until_chained(scenario).await;
}

#[tokio::test]
async fn p5_a_claim_pipelined_behind_a_commit_is_rolled_back_when_its_delivery_is_dropped() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, second: &str| {
        let mut committing = pin!(chain.process(first));
        let mut waiting = Box::pin(chain.process(second));
        assert!(poll!(&mut committing).is_pending());
        assert!(poll!(&mut waiting).is_pending());
        assert_eq!(committing.await.unwrap(), Outcome::Processed(7));
        drop(waiting);

        // If the dropped delivery's transaction were still open, this delivery would commit it.
        let other = format!("after {second}");
        assert_eq!(chain.process(&other).await.unwrap(), Outcome::Processed(7));
        chain.assert_is_done(first).await;
        chain.assert_is_still_to_do(second).await;
    };
    chain.until_chained(scenario).await;
}

#[tokio::test]
async fn p4_losing_the_response_to_a_pipelined_commit_and_claim_still_applies_both_messages_once() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, second: &str| {
        chain.proxy.cut_answer_to(CHAINED);
        let outcomes = tokio::join!(chain.process(first), chain.process(second));
        assert_eq!(outcomes.1.unwrap(), Outcome::Processed(7));
        if chain.proxy.has_cut() {
            let error = outcomes.0.unwrap_err();
            assert!(matches!(error, Fail::Delivery(Error::CommitUnknown(_))), "{error:?}");
        }
        assert_eq!(chain.process(first).await.unwrap(), Outcome::Duplicate);
        chain.assert_is_done(first).await;
        chain.assert_is_done(second).await;
    };
    chain.until_chained(scenario).await;
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    isolation = "repeatable_read"
)]
async fn settings(#[tx] tx: &mut Conn, message: &str) -> Result<String, Fail> {
    let select = "SELECT concat_ws(', ', current_setting('transaction_isolation'), current_setting('lock_timeout'), \
        current_setting('tcp_keepalives_idle'), to_regclass('effects'))";
    Ok(sqlx::query_scalar(select).fetch_one(tx).await?)
}

#[tokio::test]
async fn p18_a_handler_whose_claim_was_pipelined_inherits_no_settings_from_the_previous_handler() {
    let chain = Chain::new().await;
    let scenario = async |first: &str, second: &str| {
        let changes = "SET LOCAL lock_timeout = '1s'; SET search_path = pg_catalog";
        let changing = misbehaves(chain.workers.clone(), first, changes);
        let outcomes = tokio::join!(changing, settings(chain.workers.clone(), second));
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(()));
        let expected = "repeatable read, 5min, 30, effects".to_owned();
        assert_eq!(outcomes.1.unwrap(), Outcome::Processed(expected));
    };
    chain.until_chained(scenario).await;
}

/// A handler that takes a `Transaction` cannot be chained, so it waits for the connection in the ordinary way.
#[tokio::test]
async fn p16_pipelined_claims_do_not_overtake_a_delivery_that_is_waiting_for_the_connection() {
    let chain = Chain::new().await;
    chain.warm_up(0).await;
    let ordinary = on_transaction(chain.workers.clone(), "second", Body::Succeeds);
    let outcomes = tokio::join!(chain.process("first"), ordinary, chain.process("third"));
    for outcome in <[_; 3]>::from(outcomes) {
        assert_eq!(outcome.unwrap(), Outcome::Processed(7));
    }
    let last_two = "SELECT string_agg(message_id, ', ' ORDER BY processed_at) FROM processed_messages \
        WHERE message_id IN ('second', 'third')";
    let order: String = sqlx::query_scalar(last_two).fetch_one(&chain.test.pool).await.unwrap();
    assert_eq!(order, "second, third");
}

#[tokio::test]
async fn p11_workers_restore_tcp_keepalive_settings_before_returning_connections_to_the_pool() {
    let chain = Chain::new().await;
    let keepalives = "SELECT current_setting('tcp_keepalives_idle')::int8";
    let before = chain.test.number(keepalives).await;
    for (round, statements) in [(0, "SELECT"), (1, "DEALLOCATE ALL")] {
        chain.warm_up(round).await;
        misbehaves(chain.workers.clone(), statements, statements).await.ok();
        let mut held = Vec::new();
        for _ in 0..3 {
            let mut conn = chain.test.pool.acquire().await.unwrap();
            assert_eq!(number(&mut conn, keepalives).await.unwrap(), before, "{statements}");
            held.push(conn);
        }
    }
}

/// Keeps its connection until the token is cancelled.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn occupies(#[tx] _: &mut Conn, message: &str, started: &Notify, end: &CancellationToken) -> Result<(), Fail> {
    started.notify_one();
    end.cancelled().await;
    Ok(())
}

#[tokio::test]
async fn p16_a_claim_pipelined_behind_a_commit_that_waits_for_a_lock_takes_another_connection() {
    const WAITING: &str =
        "SELECT count(*) FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))";
    let mut chain = Chain::new().await;
    chain.workers = Workers::with_quota(&chain.test.pool, 2, Some(2));
    let tables = "CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1); \
        CREATE TABLE children (parent int REFERENCES parents DEFERRABLE INITIALLY DEFERRED)";
    chain.aside(tables).await;
    let scenario = async |first: &str, second: &str| {
        let mut user = chain.aside("BEGIN; SELECT FROM parents FOR UPDATE").await;
        let started = Notify::new();
        let end = CancellationToken::new();
        let occupant = format!("beside {first}");
        let occupant = occupies(chain.workers.clone(), &occupant, &started, &end);

        // The second message finds both connections in use, so its claim is sent behind the first one's COMMIT.
        let pair = async {
            started.notified().await;
            for number in 0..3 {
                chain
                    .process(&format!("before {first} {number}"))
                    .await
                    .unwrap()
                    .value();
            }
            let blocked = misbehaves(chain.workers.clone(), first, "INSERT INTO children VALUES (1)");
            let other_key = async {
                let free_a_connection = async {
                    until("the COMMIT to wait", async || {
                        number(&mut user, WAITING).await.unwrap() > 0
                    })
                    .await;
                    end.cancel();
                };
                let processing = tokio::time::timeout(Duration::from_mins(1), chain.process(second));
                let (outcome, ()) = tokio::join!(processing, free_a_connection);
                run(&mut user, "ROLLBACK").await.unwrap();
                outcome.expect("the second message has waited for the first one's COMMIT")
            };
            tokio::join!(blocked, other_key)
        };
        let (occupied, outcomes) = tokio::join!(occupant, pair);
        assert_eq!(occupied.unwrap(), Outcome::Processed(()));
        assert_eq!(outcomes.0.unwrap(), Outcome::Processed(()));
        assert_eq!(outcomes.1.unwrap(), Outcome::Processed(7));
        chain.assert_is_done(first).await;
        chain.assert_is_done(second).await;
    };
    chain.until_chained(scenario).await;
}
