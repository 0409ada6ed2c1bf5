//! Handlers publish, two relays in processes of their own are killed, frozen and cut off, and a consumer applies what
//! arrives. `IDEM_EVENTS` and `IDEM_SEED` choose another run.

use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use idem::outbox::Filter;
use idem::{Event, Outbox, Tx, idempotent};
use idem_consume::{Limit, Message};
use idem_consume_tests::{Kind, Setup};
use idem_tests::examples::Process;
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::time::sleep;

use crate::stage::{Broker, Rabbit, World, setting, until};

const HARMS: [&str; 5] = ["kill", "cut the broker", "freeze", "cut the database", "outage"];

/// A batch has each key at most once, and neighbouring batches share keys.
const KEYS: u64 = 250;
const BATCH: u64 = 100;

#[derive(Default)]
struct Counts {
    delivered: AtomicU64,
    applied: AtomicU64,
}

/// Numbers each key's events under its row's lock.
#[idempotent(key = "*message", consumer = "sender", each = "message in messages")]
async fn send(tx: &mut Tx<'_, Postgres>, messages: Vec<u64>, topic: &str) -> sqlx::Result<()> {
    let key_of = |message: &u64| i64::try_from(message % KEYS).unwrap();
    let count = "UPDATE keys SET sent = sent + 1 \
        WHERE key IN (SELECT key FROM keys WHERE key = ANY($1) ORDER BY key FOR UPDATE) RETURNING key, sent";
    let count = sqlx::query_as(count).bind(messages.iter().map(key_of).collect::<Vec<_>>());
    let numbered: Vec<(i64, i64)> = count.fetch_all(&mut **tx).await?;
    for (key, number) in numbered {
        let cause = messages.iter().find(|message| key_of(message) == key).unwrap();
        tx.publish(
            Event::new("counted", &(key, number))
                .key(key)
                .topic(topic)
                .caused_by(cause),
        )?;
    }
    Ok(())
}

/// Nothing but its claim keeps an event from being added twice.
#[idempotent(key = "event.0", consumer = "receiver", each = "event in events")]
async fn apply(tx: &mut PgConnection, events: Vec<(String, (i64, i64))>) -> sqlx::Result<()> {
    let (keys, numbers): (Vec<i64>, Vec<i64>) = events.into_iter().map(|(_, event)| event).unzip();
    let insert = sqlx::query("INSERT INTO arrivals (key, number) SELECT * FROM unnest($1, $2)");
    insert.bind(keys).bind(numbers).execute(tx).await.map(drop)
}

pub(super) async fn p14_no_event_is_lost_reordered_or_doubled_under_injected_faults(world: World) {
    // Tansu slows down with each record.
    let few = if world.setup.kind == Kind::Kafka { 500 } else { 2500 };
    let count = setting("IDEM_EVENTS", few);
    let pool = world.database.pool(6).await;
    let tables = "CREATE TABLE keys (key bigint PRIMARY KEY, sent bigint NOT NULL DEFAULT 0);
        CREATE TABLE arrivals (place bigserial, key bigint NOT NULL, number bigint NOT NULL)";
    sqlx::raw_sql(tables).execute(&pool).await.unwrap();
    let keys = sqlx::query("INSERT INTO keys SELECT generate_series(0, $1)");
    keys.bind(KEYS.cast_signed()).execute(&pool).await.unwrap();

    let counts = Arc::new(Counts::default());
    let start = Instant::now();
    let harming = async {
        let faults = harm(&world, &pool, &counts, count).await;
        println!("{count} events, {faults} faults, applied in {:.0?}", start.elapsed());
    };
    let handler = {
        let pool = pool.clone();
        let counts = Arc::clone(&counts);
        move |messages| receive(pool.clone(), Arc::clone(&counts), messages)
    };
    let receiver = direct(&world).receiver().limit(&Limit::new(2));
    receiver.run_batches(&pool, harming, 200, handler).await.unwrap();

    let check = "SELECT count(*), count(DISTINCT (key, number)), count(*) FILTER (WHERE number <> turn) \
        FROM (SELECT *, row_number() OVER (PARTITION BY key ORDER BY place) AS turn FROM arrivals) AS numbered";
    let (effects, events, out_of_turn): (i64, i64, i64) = sqlx::query_as(check).fetch_one(&pool).await.unwrap();
    let repeated = counts.delivered.load(Relaxed) - count;
    println!("{events} arrived, {effects} effects, {out_of_turn} out of turn, {repeated} repeated deliveries");
    assert_eq!(
        (effects, events, out_of_turn),
        (count.cast_signed(), count.cast_signed(), 0)
    );
    assert_eq!(world.letters().await.len(), 0);
}

/// Publishes the events in parts, and does one harm while each part is on its way. Returns the number of harms.
async fn harm(world: &World, pool: &PgPool, counts: &Counts, count: u64) -> u64 {
    let mut random = fastrand::Rng::with_seed(setting("IDEM_SEED", 1));
    let outbox = Outbox::new(pool);
    let faults = (HARMS.len() as u64).max(count / 20_000);
    let until_running = async |relays| {
        until("the relays", async || {
            let status = outbox.status().await.unwrap();
            (status.relays, status.ranges_without_owner) == (relays, 0)
        })
        .await;
    };
    // The victim is the one that has been running for longer, so it is sure to have keys.
    let mut victim = relay(&world.setup);
    until_running(1).await;
    let mut other = relay(&world.setup);
    for (fault, harm) in (0..faults).zip(HARMS.iter().cycle()) {
        let part = count * fault / faults..count * (fault + 1) / faults;
        until_running(2).await;
        let due = part.start + 1 + random.u64(..(part.end - part.start) / 2);
        let harming = async {
            until_applied(counts, due).await;
            match *harm {
                "kill" => {
                    victim.kill();
                    victim = std::mem::replace(&mut other, relay(&world.setup));
                }
                "freeze" => {
                    victim.signal("STOP");
                    // The other relay has to take over. Afterwards, this one sends what it had read.
                    until_applied(counts, part.end).await;
                    victim.signal("CONT");
                    std::mem::swap(&mut victim, &mut other);
                }
                "cut the broker" => world.to_broker.up(),
                "cut the database" => world.to_database.up(),
                _ => {
                    world.to_broker.down();
                    sleep(Duration::from_millis(random.u64(300..1500))).await;
                    world.to_broker.up();
                }
            }
        };
        tokio::join!(publish(pool, world.setup.destination(), part.clone()), harming);
        until_applied(counts, part.end).await;
    }
    until("an empty outbox", async || {
        outbox.count(&Filter::all()).await.unwrap() == 0
    })
    .await;
    faults
}

async fn publish(pool: &PgPool, topic: String, messages: Range<u64>) {
    let firsts = messages.clone().step_by(usize::try_from(BATCH).unwrap());
    let batches = firsts.map(|first| (first..messages.end.min(first + BATCH)).collect());
    let each = async |batch| drop(send(pool, batch, &topic).await.unwrap());
    stream::iter(batches).for_each_concurrent(3, each).await;
}

async fn receive(
    pool: PgPool,
    counts: Arc<Counts>,
    messages: Vec<Message<Postgres>>,
) -> sqlx::Result<idem::BatchOutcome<()>> {
    counts.delivered.fetch_add(messages.len() as u64, Relaxed);
    let events = messages
        .iter()
        .map(|message| (message.id().to_owned(), message.json().unwrap()));
    let outcome = apply(&pool, events.collect()).await?;
    counts.applied.fetch_add(outcome.fresh.len() as u64, Relaxed);
    Ok(outcome)
}

/// Looks often, so that a harm comes while events are in flight.
async fn until_applied(counts: &Counts, count: u64) {
    let start = Instant::now();
    let patience = Duration::from_secs(setting("IDEM_PATIENCE", 180));
    while counts.applied.load(Relaxed) < count {
        assert!(start.elapsed() < patience, "{:?} of {count} events", counts.applied);
        sleep(Duration::from_millis(2)).await;
    }
}

fn relay(setup: &Setup) -> Process {
    let mut command = Command::new(env!("CARGO_BIN_EXE_consumer"));
    command.args([&serde_json::to_string(setup).unwrap(), "relay"]);
    Process::start(command.stdin(Stdio::piped()), "relay")
}

/// The consumer's settings. Its connection is not cut, except on Kafka, where the broker tells clients which way to go.
fn direct(world: &World) -> Setup {
    let mut setup = world.setup.clone();
    setup.window = 1000;
    if let Broker::Nats(nats) = &world.broker {
        nats.server.url().clone_into(&mut setup.broker);
    } else if setup.kind == Kind::Rabbit {
        setup.broker = Rabbit::url();
    }
    setup
}
