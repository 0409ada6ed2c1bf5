//! Ordinary retries, restarts and delays raise no alarm. `IDEM_QUIET` is the number of seconds to watch.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use idem::prelude::*;
use idem::service::Monitor;
use idem_tests::Fixture;
use idem_tests::consuming::{setting, until};
use sqlx::PgPool;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

/// How often each step of each message has been tried.
#[derive(Clone, Default)]
struct Tries(Arc<Mutex<HashMap<String, u32>>>);

impl Tries {
    fn fails(&self, step: String, failures: u32) -> bool {
        let mut all = self.0.lock().unwrap();
        let tries = all.entry(step).or_default();
        *tries += 1;
        *tries <= failures
    }

    fn charge(&self, key: &EffectKey, failures: u32) -> impl Future<Output = Result<(), Failed>> {
        let is_lost = self.fails(key.to_string(), failures);
        std::future::ready(if is_lost {
            Err(Failed::unknown("no answer"))
        } else {
            Ok(())
        })
    }
}

/// The payload says how often the provider does not answer, and how often the body fails after that.
#[idempotent(key = "id", consumer = "quiet-charges", retain = "forever")]
async fn charge(
    tx: &mut Tx<Postgres>,
    id: MessageId,
    State(tries): State<Tries>,
    Json(failures): Json<(u32, u32)>,
    #[effect(via = "PAYMENTS", call = "tries.charge(key, failures.0)")] _charge: (),
) -> anyhow::Result<()> {
    if tries.fails(id.0.clone(), failures.1) {
        return Err(Marked::transient("the account is busy").into());
    }
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "quiet-shipping", retain = "forever")]
async fn ship(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

struct Replica {
    monitor: Monitor,
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), idem::service::Error>>,
}

impl Replica {
    async fn start(fixture: &Fixture<Postgres>, tries: &Tries) -> Self {
        let service = Service::new(&fixture.pool(5).await, "test")
            .tenant(&idem::Tenant::new(fixture.name()).unwrap())
            .state(tries.clone())
            .on("paid", charge)
            .on("packed", ship)
            .waive("durability");
        let monitor = service.monitor();
        let (stop, stopped) = oneshot::channel();
        let task = tokio::spawn(service.run_until(stopped));
        until("the start", async || monitor.health().is_healthy()).await;
        Self { monitor, stop, task }
    }

    async fn stop(self) {
        self.stop.send(()).unwrap();
        self.task.await.unwrap().unwrap();
    }
}

/// Sends two orders, each with a message that has to wait for another handler's retries, and a delayed message.
async fn send_orders(pool: &PgPool, round: u64) {
    let inbox = Inbox::new(pool, "test");
    let mut tx = idem::begin(pool).await.unwrap();
    for (order, failures) in [(format!("a-{round}"), (3, 0)), (format!("b-{round}"), (0, 3))] {
        let events = [
            Event::new("paid", &failures).key(&order),
            Event::new("packed", &()).key(&order),
            Event::new("packed", &()).delay(Duration::from_secs(200)),
        ];
        for (number, event) in events.into_iter().enumerate() {
            inbox.send(&mut tx, &format!("{order}-{number}"), event).await.unwrap();
        }
    }
    tx.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_ordinary_retries_restarts_and_delays_need_no_attention() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(3).await;
    let tries = Tries::default();
    let mut replicas = vec![Replica::start(&fixture, &tries).await];
    let mut alarms = BTreeSet::new();

    // The first restart is that of a single process. After that, three replicas take turns.
    let began = Instant::now();
    let mut second = 0;
    while began.elapsed().as_secs() < setting("IDEM_QUIET", 70) {
        if second % 200 == 0 {
            send_orders(&pool, second).await;
        }
        // Most messages succeed at once; `brief_outage.rs` has a handler with which none does. At first there are no
        // others, because any success would hide a false stall after the restart.
        if second >= 80 {
            let mut tx = idem::begin(&pool).await.unwrap();
            let event = Event::new("paid", &(0, 0));
            Inbox::new(&pool, "test")
                .send(&mut tx, &format!("c-{second}"), event)
                .await
                .unwrap();
            tx.commit().await.unwrap();
        }
        if second % 100 == 22 {
            replicas.remove(0).stop().await;
            // The messages that wait for the other handler fall due meanwhile.
            let due =
                "UPDATE idem_inbox SET due_at = 1 WHERE handler = 'quiet-shipping' AND due_at > 0 AND leased_by = 0";
            sqlx::raw_sql(due).execute(&pool).await.unwrap();
            while replicas.len() < if second < 100 { 1 } else { 3 } {
                replicas.push(Replica::start(&fixture, &tries).await);
            }
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        second += 1;

        alarms.extend(
            idem_console::concerns(&pool)
                .await
                .into_iter()
                .map(|concern| concern.what),
        );
        for part in replicas.iter().flat_map(|replica| replica.monitor.health().parts) {
            alarms.extend(part.stall.map(|stall| format!("{}: {}", part.name, stall.reason)));
            alarms.extend(
                part.wait
                    .map(|wait| wait.reason)
                    .filter(|reason| reason.contains("broker")),
            );
        }
    }
    assert_eq!(alarms, BTreeSet::new());
    assert!(tries.0.lock().unwrap().values().any(|tries| *tries >= 2));
}
