//! The cells of the table in the documentation of `Provider` that a cluster can change: those in which the next delivery
//! reaches another node, which lags behind or competes. Each test covers the table's four columns.

#[path = "../../../features/effects/bank.rs"]
#[allow(dead_code, reason = "the suite `effects` uses the other answers")]
mod bank;

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use idem::effects::{Effect, Provider};
use idem::{Delivery, Error, InFlight};
use sqlx::{MySqlConnection, MySqlPool};

use self::End::{Charged, Duplicate, Transient, Uncertain};
use self::bank::{Bank, Step};
use crate::cluster::{Cluster, same_everywhere, turn};
use crate::stale::{BALLAST, MORE_BALLAST};

/// Long enough that only [`Message::end_lease`] ends it.
const LEASE: Duration = Duration::from_mins(10);

/// "Started" is committed on one node only, so the others do not call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_only_one_of_three_racing_nodes_makes_the_external_call() {
    let cluster = turn().await;
    let pools = tables(&cluster).await;
    for number in 0..40 {
        let message = Message::new(number);
        let takes_over = number >= 20;
        if takes_over {
            message.bank.then(Step::Reject);
            assert_eq!(message.deliver(&pools[0]).await, Transient);
        }
        let ends = join_all(pools.iter().map(|pool| message.deliver_until_settled(pool))).await;
        assert!(ends.iter().all(|end| [Charged, Duplicate].contains(end)), "{ends:?}");
        assert_eq!(message.tally(), [1 + usize::from(takes_over), 1, 1], "{number}");
    }
    assert_eq!(receipts(&pools).await, (0..40).collect::<Vec<_>>());
}

/// A node that has not heard of "started", of the result or of the claim does not call.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_a_lagging_node_does_not_repeat_an_external_call() {
    let cluster = turn().await;
    let pools = tables(&cluster).await;
    sqlx::raw_sql(BALLAST).execute(&pools[0]).await.unwrap();
    let mut has_lagged = [false; 3];
    for round in 0..10 {
        for (row, expected) in [Transient, Charged, Duplicate].into_iter().enumerate() {
            if has_lagged[row] {
                continue;
            }
            let messages = columns(3 * round + i64::try_from(row).unwrap());
            sqlx::raw_sql(MORE_BALLAST).execute(&pools[0]).await.unwrap();
            let cell = async |message: &Message| {
                match expected {
                    Transient => drop(message.hold(Step::DelayRequest, &pools[0]).await),
                    Charged => assert_eq!(message.effect(&pools[0]).await.unwrap(), Some(1)),
                    _ => assert_eq!(message.deliver_until_settled(&pools[0]).await, Charged),
                }
                let lags = !message.is_known_to(&pools[1]).await;
                let end = match expected {
                    Transient => message.deliver(&pools[1]).await,
                    _ => message.deliver_until_settled(&pools[1]).await,
                };
                assert_eq!((end, message.bank.calls().len()), (expected, 1));
                lags
            };
            has_lagged[row] = join_all(messages.iter().map(cell)).await.contains(&true);
        }
    }
    assert_eq!(has_lagged, [true; 3], "the other node never lagged behind");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_another_node_takes_over_the_external_call_of_a_dead_worker() {
    let cluster = turn().await;
    let pools = tables(&cluster).await;
    let again = (Charged, [2, 1, 1]);
    let found = (Charged, [1; 3]);
    let unsent = (Uncertain, [1, 1, 0]);
    for (row, step, cells) in [
        (0, Step::DelayRequest, [again, again, unsent, unsent]),
        (1, Step::DelayAnswer, [again, found, (Uncertain, [1; 3]), found]),
    ] {
        for (message, expected) in columns(row).iter().zip(cells) {
            drop(message.hold(step, &pools[0]).await);
            message.end_lease(&pools[0]).await;
            let ends = join_all(pools[1..].iter().map(|pool| message.deliver_until_settled(pool))).await;
            let end = ends.into_iter().find(|end| *end != Duplicate).unwrap_or(Charged);
            assert_eq!((end, message.tally()), expected, "{}", message.number);
        }
    }
    assert_eq!(receipts(&pools).await, [0, 1, 4, 5, 7]);
}

/// The first worker's late success is taken, and the rejection on the other node has made no new key.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p13_an_external_call_takes_effect_once_when_its_worker_outlives_its_lease() {
    let cluster = turn().await;
    let pools = tables(&cluster).await;
    for (row, is_rejected) in [(0, false), (1, true)] {
        for (message, is_keyed) in columns(row).iter().zip([true, true, false, false]) {
            let first = message.hold(Step::DelayRequest, &pools[0]).await;
            message.end_lease(&pools[0]).await;
            if is_rejected {
                message.bank.then(Step::Reject);
            }
            let second = message.deliver_until_settled(&pools[1]).await;
            assert_eq!(second, if is_keyed { Charged } else { Uncertain });
            first.await;
            message.deliver_until_settled(&pools[0]).await;
            let calls = if is_keyed { 2 + usize::from(is_rejected) } else { 1 };
            assert_eq!(message.tally(), [calls, 1, 1], "{}", message.number);
        }
    }
    assert_eq!(receipts(&pools).await, (0..8).collect::<Vec<_>>());
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    Charged,
    Duplicate,
    Transient,
    Uncertain,
}

/// A message with its own provider. Its number decides the column: keyed, keyed with `find`, once, once with `find`.
struct Message {
    number: i64,
    bank: Bank,
}

fn columns(row: i64) -> [Message; 4] {
    [0, 1, 2, 3].map(|column| Message::new(4 * row + column))
}

impl Message {
    fn new(number: i64) -> Self {
        let mut bank = Bank::default();
        bank.ignores_keys = number % 4 >= 2;
        Self { number, bank }
    }

    fn delivery(&self) -> Delivery<'_> {
        Delivery::of("billing", self.number).in_flight(InFlight::Fail)
    }

    async fn effect(&self, pool: &MySqlPool) -> Result<Option<usize>, Error> {
        let bank = &self.bank;
        let provider = if bank.ignores_keys {
            Provider::once()
        } else {
            Provider::keyed(Duration::from_hours(24))
        };
        let mut effect = Effect::new("charge", provider.lease(LEASE).timeout(LEASE), &5, |call| async move {
            bank.charge(&call.key, call.request).await
        });
        if self.number % 2 == 1 {
            effect = effect.find(|call| async move { bank.find(&call.key).await });
        }
        self.delivery().effect(pool, effect).await
    }

    async fn deliver(&self, pool: &MySqlPool) -> End {
        let delivery = async {
            if self.effect(pool).await?.is_none() {
                return Ok(Duplicate);
            }
            let body = async |tx: &mut MySqlConnection| {
                let receipt = sqlx::query("INSERT INTO effects (message) VALUES (?)");
                receipt.bind(self.number).execute(tx).await
            };
            let outcome = self.delivery().once(pool, body).await?;
            Ok::<_, sqlx::Error>(if outcome.is_processed() { Charged } else { Duplicate })
        };
        Box::pin(delivery)
            .await
            .unwrap_or_else(|error| match Error::find(&error) {
                Some(Error::EffectUncertain { .. }) => Uncertain,
                _ if idem::is_transient(&error) => Transient,
                _ => panic!("{error:?}"),
            })
    }

    async fn deliver_until_settled(&self, pool: &MySqlPool) -> End {
        let redeliveries = async {
            loop {
                match self.deliver(pool).await {
                    Transient => tokio::time::sleep(Duration::from_millis(10)).await,
                    end => return end,
                }
            }
        };
        let end = tokio::time::timeout(Duration::from_mins(3), redeliveries).await;
        end.expect("the message stays in flight")
    }

    /// Runs a delivery up to this delay. Drop the result to kill its worker, or await it to let it go on.
    async fn hold(&self, step: Step, pool: &MySqlPool) -> impl Future<Output = End> {
        self.bank.then(step);
        let mut delivery = Box::pin(self.deliver(pool));
        tokio::select! {
            end = &mut delivery => panic!("{end:?}"),
            () = self.bank.is_delayed.notified() => {}
        }
        async {
            self.bank.go_on.notify_one();
            delivery.await
        }
    }

    async fn end_lease(&self, pool: &MySqlPool) {
        let update = sqlx::query("UPDATE idem_effects SET ends_at = first_at - 1 WHERE message_id = ?");
        let ended = update.bind(self.number.to_string()).execute(pool).await.unwrap();
        assert_eq!(ended.rows_affected(), 1);
    }

    async fn is_known_to(&self, pool: &MySqlPool) -> bool {
        let row = sqlx::query("SELECT 1 FROM idem_effects WHERE message_id = ?");
        row.bind(self.number.to_string())
            .fetch_optional(pool)
            .await
            .unwrap()
            .is_some()
    }

    /// The numbers of calls, of different keys, and of charges.
    fn tally(&self) -> [usize; 3] {
        let calls = self.bank.calls();
        let keys: BTreeSet<_> = calls.iter().map(|(key, _)| key).collect();
        [calls.len(), keys.len(), self.bank.charges()]
    }
}

async fn tables(cluster: &Cluster) -> Vec<MySqlPool> {
    assert!(idem::effects::set_namespace("test"));
    let pools = cluster.tables(4).await;
    idem::DeadLetters::new(&pools[0]).migrate().await.unwrap();
    assert_eq!(same_everywhere(&pools, "SELECT COUNT(*) FROM idem_effects").await, [0]);
    pools
}

async fn receipts(pools: &[MySqlPool]) -> Vec<i64> {
    same_everywhere(pools, "SELECT message FROM effects ORDER BY message").await
}
