//! While a call may still turn up, `find` is asked again, and those deliveries are no attempts.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use idem::effects::Found;
use idem::error::Marked;
use idem::failures::Reason;
use idem::{Policy, Verdict};

use super::world::*;

const SETTLE: Duration = Duration::from_hours(3);
const SETTLING: Provider = ONCE.settles_within(SETTLE);

#[derive(Default)]
struct Search {
    asked: AtomicU32,
    sees: AtomicBool,
    fails: AtomicBool,
}

impl Search {
    fn find(&self) -> std::future::Ready<std::io::Result<Found<usize>>> {
        self.asked.fetch_add(1, Relaxed);
        std::future::ready(match (self.fails.load(Relaxed), self.sees.load(Relaxed)) {
            (true, _) => Err(std::io::Error::other(Marked::transient("503"))),
            (false, sees) => Ok(sees.then_some(7).into()),
        })
    }
}

macro_rules! handlers {
    ($($name:ident $(, $attempts:ident)?;)*) => {$(
        #[idempotent(key = "id", consumer = "billing", allow_shared_consumer $(, $attempts = 3)?)]
        async fn $name(
            #[tx] tx: &mut Conn,
            id: &str,
            (bank, search): (&Bank, &Search),
            #[effect(via = "SETTLING", call = "bank.charge(key, 5)", find = "search.find()")] charge: usize,
        ) -> sqlx::Result<usize> {
            receipt(tx, charge, SUCCEED).await
        }
    )*};
}

handlers! {
    counted_by_the_broker;
    counted_in_the_table, attempts;
}

/// A broker that counts every delivery, and waits as long as it is told.
struct Broker {
    world: World,
    search: Search,
    policy: Policy,
    has_table: bool,
    deliveries: u32,
}

impl Broker {
    /// The first call has been answered with a 500.
    async fn after_a_500(has_table: bool) -> Self {
        let mut broker = Self {
            world: World::new(OnceWithFind).await,
            search: Search::default(),
            policy: Policy::new().attempts(3),
            has_table,
            deliveries: 0,
        };
        broker.world.bank.then(Step::Spoil);
        assert_eq!(broker.deliver().await.0, Reason::Failed);
        broker
    }

    async fn deliver(&mut self) -> (Reason, Duration) {
        self.deliveries += 1;
        let received = Received::new("m1").attempt(self.deliveries).policy(&self.policy);
        let source = received.on(&self.world.pool);
        let parties = (&self.world.bank, &self.search);
        let result = if self.has_table {
            Box::pin(counted_in_the_table(source, "m1", parties)).await
        } else {
            Box::pin(counted_by_the_broker(source, "m1", parties)).await
        };
        match received.verdict(&result) {
            Verdict::Redeliver { after, reason } => {
                self.world.pass(after).await;
                (reason, after)
            }
            verdict => (verdict.reason(), Duration::ZERO),
        }
    }
}

#[tokio::test]
async fn p16_an_unanswered_call_completes_as_soon_as_polling_finds_it_at_the_provider() {
    let mut broker = Broker::after_a_500(true).await;
    let mut waited = Duration::ZERO;
    for _ in 0..3 {
        let (reason, after) = broker.deliver().await;
        assert_eq!(reason, Reason::InFlight);
        waited += after;
    }
    assert!(waited < SETTLE / 10, "{waited:?}");
    broker.search.sees.store(true, Relaxed);
    assert_eq!(broker.deliver().await.0, Reason::Done);
    assert_eq!(broker.world.tally().await, [1, 1, 0, 1]);
}

#[tokio::test]
async fn p13_polling_the_provider_for_a_lost_call_neither_repeats_it_nor_counts_as_an_attempt() {
    for (has_table, find_fails) in [(true, true), (false, true), (false, false)] {
        let started = std::time::Instant::now();
        let mut broker = Broker::after_a_500(has_table).await;
        broker.search.fails.store(find_fails, Relaxed);
        broker.world.bank.then(Step::Reject);
        let mut delays = Vec::new();
        // The database's clock also moves while the test runs.
        while delays.iter().sum::<Duration>() + started.elapsed() < SETTLE {
            let (reason, after) = broker.deliver().await;
            assert_eq!((reason, broker.world.bank.calls().len()), (Reason::InFlight, 1));
            delays.push(after);
        }
        assert!((5..16).contains(&delays.len()), "{delays:?}");
        assert!(delays[..delays.len() - 1].is_sorted(), "{delays:?}");
        assert_eq!(broker.search.asked.load(Relaxed), broker.deliveries - 1);

        broker.world.pass(LEASE).await;
        broker.search.fails.store(false, Relaxed);
        assert_eq!(broker.deliver().await.0, Reason::Failed, "the second attempt of three");
        assert_eq!(broker.deliver().await.0, Reason::Done);
    }
}
