//! Random programs of deliveries, passing time, and all kinds of maintenance of the table. A model says which claims
//! must exist, and so which redelivery may run again.

use std::collections::BTreeMap;

use fastrand::Rng;
use idem::retention::{Archive, Windows};
use idem::{Delivery, Outcome, Pruner};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Pool};

use super::db::{self, Conn, Db};

const HOUR: i64 = 60 * 60;
const DAY: i64 = 24 * HOUR;

/// More than a program takes to run, because the clocks keep running meanwhile.
const MARGIN: i64 = 60;

/// The consumers, and how long they keep their claims.
const CONSUMERS: [(&str, Option<i64>); 4] = [
    ("billing", Some(7 * DAY)),
    ("mail", Some(2 * DAY)),
    ("sms", Some(HOUR)),
    ("ledger", None),
];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Op {
    Deliver(Key),
    /// Another program, or an older version of this one, makes a claim and leaves its time to the table's default.
    ClaimByDefault(Key),
    /// This many seconds pass.
    Pass(i64),
    Prune {
        chunk: u32,
        archives: bool,
    },
    /// From now on, the user's own row refers to the claim.
    Refer(Key),
    /// From now on, no rows refer to claims.
    ForgetReferences,
    Forget(Key),
    /// The table is as an older version has created it, and `migrate` upgrades it.
    Upgrade,
    /// From now on, sessions have another time zone and another search path.
    Reconnect,
}

/// A consumer and a message.
type Key = (usize, u8);

fn name((consumer, message): Key) -> String {
    format!("{}-{message}", CONSUMERS[consumer].0)
}

fn program(rng: &mut Rng) -> Vec<Op> {
    let mut ops = Vec::new();
    for _ in 0..rng.usize(30..60) {
        let key = (rng.usize(0..CONSUMERS.len()), rng.u8(0..3));
        ops.push(match rng.u8(0..16) {
            0..=5 => Op::Deliver(key),
            6 => Op::ClaimByDefault(key),
            // To the edges of the windows, and just past them.
            7..=9 => {
                let spans = [
                    HOUR - 2 * MARGIN,
                    HOUR + 2 * MARGIN,
                    DAY + 5 * MARGIN,
                    2 * DAY - 2 * MARGIN,
                    2 * DAY + 2 * MARGIN,
                    5 * DAY,
                    8 * DAY,
                ];
                Op::Pass(spans[rng.usize(0..spans.len())])
            }
            10..=11 => Op::Prune {
                chunk: [1, 2, 1000][rng.usize(0..3)],
                archives: rng.bool(),
            },
            12 => Op::Refer(key),
            13 => Op::Forget(key),
            14 if rng.bool() => Op::ForgetReferences,
            14 => Op::Upgrade,
            _ => Op::Reconnect,
        });
    }
    ops
}

/// A claim in the model.
#[derive(Debug, Clone, Copy, Default)]
struct Claim {
    /// By the database's clock.
    at: i64,
    is_referred_to: bool,
    /// Its time cannot be read, so it is never removed.
    is_odd: bool,
}

struct World {
    fixture: Fixture<Db>,
    pool: Pool<Db>,
    reconnects: usize,
}

impl World {
    async fn new(older: usize) -> Self {
        let mut fixture = Fixture::new().await;
        fixture.url = db::clocked(&fixture.url, fixture.name());
        let pool = fixture.pool(1).await;
        let world = Self {
            fixture,
            pool,
            reconnects: 0,
        };
        world.run(db::clock(world.fixture.name())).await;
        idem::migrate(&world.pool).await.unwrap();
        world.run(db::OLDER[older].to_owned()).await;
        world.run(db::REFERENCES.to_owned()).await;
        world
    }

    async fn run(&self, sql: String) {
        let done = sqlx::raw_sql(AssertSqlSafe(sql.clone())).execute(&self.pool).await;
        done.unwrap_or_else(|error| panic!("{sql}: {error}"));
    }

    async fn keys(&self) -> Vec<String> {
        sqlx::query_scalar(db::KEYS).fetch_all(&self.pool).await.unwrap()
    }
}

fn windows() -> Windows {
    let long = |seconds: i64| std::time::Duration::from_secs(seconds.unsigned_abs());
    CONSUMERS
        .iter()
        .fold(Windows::new(), |windows, (consumer, kept)| match kept {
            Some(kept) => windows.window(*consumer, long(*kept)),
            None => windows,
        })
}

/// What is wrong, if anything, with a table created by one version or another.
#[allow(clippy::too_many_lines, reason = "an arm for each operation")]
async fn fault(older: usize, program: &[Op]) -> Option<String> {
    let mut world = World::new(older).await;
    let mut now = 0;
    let mut claims = BTreeMap::<Key, Claim>::new();
    for (index, op) in program.iter().enumerate() {
        let wrong = |what: String| Some(format!("{index}, {op:?}: {what}"));
        match *op {
            Op::Deliver(key) => {
                let delivery = Delivery::of(CONSUMERS[key.0].0, name(key));
                let done = delivery.once(&world.pool, async |_: &mut Conn| Ok::<_, idem::Error>(()));
                let expected = if claims.contains_key(&key) {
                    Outcome::Duplicate
                } else {
                    Outcome::Processed(())
                };
                match done.await {
                    Ok(outcome) if outcome == expected => {}
                    other => return wrong(format!("{other:?} instead of {expected:?}")),
                }
                claims.entry(key).or_insert(Claim {
                    at: now,
                    ..Claim::default()
                });
            }
            Op::ClaimByDefault(key) => {
                if claims.contains_key(&key) {
                    continue;
                }
                let consumer = CONSUMERS[key.0].0;
                let name = name(key);
                world
                    .run(format!(
                        "INSERT INTO processed_messages (consumer, message_id) VALUES ('{consumer}', '{name}')"
                    ))
                    .await;
                let is_odd = older != 0;
                claims.insert(
                    key,
                    Claim {
                        at: now,
                        is_odd,
                        ..Claim::default()
                    },
                );
            }
            Op::Pass(seconds) => {
                world.run(db::PASS.replace("{}", &seconds.to_string())).await;
                now += seconds;
            }
            Op::Prune { chunk, archives } => {
                let pruner = Pruner::new(&world.pool).windows(windows()).chunk(chunk);
                let pruner = pruner.pause(std::time::Duration::ZERO);
                let pruner = if archives {
                    pruner.archive(Archive::table())
                } else {
                    pruner
                };
                let pruned = match pruner.run_once().await {
                    Ok(pruned) => pruned,
                    Err(error) => return wrong(error.to_string()),
                };
                let is_past = |key: &Key, claim: &Claim| {
                    let kept = CONSUMERS[key.0].1;
                    kept.is_some_and(|kept| now - claim.at > kept) && !claim.is_odd
                };
                let refused = claims
                    .iter()
                    .filter(|(key, claim)| is_past(key, claim) && claim.is_referred_to);
                if pruned.refused != refused.count() as u64 {
                    return wrong(format!("{pruned:?}"));
                }
                claims.retain(|key, claim| !is_past(key, claim) || claim.is_referred_to);
            }
            Op::Refer(key) => {
                let Some(claim) = claims.get_mut(&key) else {
                    continue;
                };
                claim.is_referred_to = true;
                world
                    .run(format!("INSERT INTO invoices SELECT consumer, message_id FROM processed_messages WHERE message_id = '{}'", name(key)))
                    .await;
            }
            Op::ForgetReferences => {
                world.run("DELETE FROM invoices".to_owned()).await;
                for claim in claims.values_mut() {
                    claim.is_referred_to = false;
                }
            }
            Op::Forget(key) => {
                if claims.get(&key).is_some_and(|claim| claim.is_referred_to) {
                    continue;
                }
                world
                    .run(format!(
                        "DELETE FROM processed_messages WHERE message_id = '{}'",
                        name(key)
                    ))
                    .await;
                claims.remove(&key);
            }
            Op::Upgrade => {
                world.run(db::OUTDATE.to_owned()).await;
                if let Err(error) = idem::migrate(&world.pool).await {
                    return wrong(error.to_string());
                }
            }
            Op::Reconnect => {
                world.reconnects += 1;
                let session = db::session(world.fixture.name(), world.reconnects);
                world.run(session).await;
            }
        }
        let expected: Vec<String> = claims.keys().map(|key| name(*key)).collect();
        let mut found = world.keys().await;
        found.sort();
        let mut expected = expected;
        expected.sort();
        if found != expected {
            return wrong(format!("there are the claims {found:?} instead of {expected:?}"));
        }
    }
    world.run(db::end(world.fixture.name())).await;
    None
}

#[tokio::test]
async fn p12_random_sequences_of_operations_never_prune_a_claim_early() {
    let seeds = match std::env::var("IDEM_TEST_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..24).collect::<Vec<u64>>(),
    };
    for seed in seeds {
        let mut rng = Rng::with_seed(seed);
        let older = rng.usize(0..db::OLDER.len());
        let mut program = program(&mut rng);
        let Some(mut last) = fault(older, &program).await else {
            continue;
        };
        // Removes one operation at a time, as long as it still fails.
        let mut index = 0;
        while index < program.len() {
            let mut smaller = program.clone();
            smaller.remove(index);
            match fault(older, &smaller).await {
                Some(fault) => (program, last) = (smaller, fault),
                None => index += 1,
            }
        }
        panic!("IDEM_TEST_SEED={seed}: {last}\n{program:#?}");
    }
}
