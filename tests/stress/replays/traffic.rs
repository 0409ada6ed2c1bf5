//! What goes on beside the replays: late copies, new messages, the pruner and an operator.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, stream};
use idem::error::LetterError;
use idem::failures::{Filter, State};
use idem::{DeadLetters, Delivery, Error, Outcome, Pruner, Received, Verdict};
use sqlx::Pool;
use tokio::sync::RwLock;
use tokio::time::sleep;

use crate::database::{CONSUMER, Db, key, patiently};

/// Without any progress for this long, the test fails instead of hanging.
const WEDGED: Duration = Duration::from_mins(5);

pub(crate) struct Traffic<DB: Db> {
    pool: Pool<DB>,
    letters: DeadLetters<DB>,
    /// A copy that arrives after its claim was pruned is a new message by definition. So a delivery holds the pruner
    /// off, from a moment at which its message cannot have a prunable claim.
    pruner: RwLock<Pruner<DB>>,
    random: RefCell<fastrand::Rng>,
    pub(crate) is_over: Cell<bool>,
    pub(crate) given_up: Cell<i64>,
    pub(crate) duplicates: Cell<i64>,
    pub(crate) fresh: Cell<i64>,
    pub(crate) marked_again: Cell<u64>,
}

impl<DB: Db> Traffic<DB> {
    pub(crate) fn new(pool: &Pool<DB>) -> Self {
        Self {
            pool: pool.clone(),
            letters: DeadLetters::new(pool),
            pruner: RwLock::new(Pruner::new(pool)),
            random: RefCell::new(fastrand::Rng::with_seed(1)),
            is_over: Cell::default(),
            given_up: Cell::default(),
            duplicates: Cell::default(),
            fresh: Cell::default(),
            marked_again: Cell::default(),
        }
    }

    pub(crate) async fn give_up(&self, numbers: Range<i64>) {
        self.is_over.set(false);
        let writers = if DB::NAME == "SQLite" { 1 } else { 4 };
        let all = stream::iter(numbers).for_each_concurrent(writers, |number| async move {
            let began = Instant::now();
            while !self.try_to_give_up(number).await {
                assert!(began.elapsed() < WEDGED, "message {number} is never given up");
            }
        });
        all.await;
    }

    /// Some fail in the handler; the rest are put, which is faster. On a slow machine, either may be too late.
    async fn try_to_give_up(&self, number: i64) -> bool {
        let received = Received::new(number.to_string());
        if number % 10 == 0 {
            let result = DB::bill(&self.pool, &received, true).await;
            return matches!(received.verdict(&result), Verdict::Acknowledge { .. });
        }
        let delivery = Delivery::of(CONSUMER, key(number));
        match self.letters.put(delivery, &received, "no such account").await {
            Ok(_) => true,
            Err(Error::Letter(LetterError::TooLate(_))) => false,
            Err(error) if error.is_transient() => false,
            Err(error) => panic!("{error:?}"),
        }
    }

    pub(crate) async fn until_no_letter_is_left(&self) {
        tokio::join!(
            self.operate(),
            self.repeat(20, async || self.deliver_late().await),
            self.repeat(50, async || self.deliver_fresh().await),
            self.repeat(200, async || self.prune().await),
        );
    }

    pub(crate) async fn prune_after_retention(&self) {
        // On MySQL, the pruner reads the clock in whole seconds, so a claim may stay for a second longer.
        sleep(Duration::from_millis(if DB::NAME == "MySQL" { 2100 } else { 1100 })).await;
        self.prune().await;
    }

    pub(crate) async fn prune(&self) {
        let pruner = self.pruner.write().await;
        patiently(async || Ok(pruner.run_once().await?)).await;
    }

    async fn repeat(&self, pause_in_ms: u64, step: impl AsyncFn()) {
        while !self.is_over.get() {
            step().await;
            sleep(Duration::from_millis(pause_in_ms)).await;
        }
    }

    /// Marks the letters again that were interrupted three times in a row. No other replay may fail.
    async fn operate(&self) {
        let dead = Filter::all().consumer(CONSUMER).state(State::Dead);
        let mut oldest = 0;
        let mut since = Instant::now();
        while let [id] = DB::numbers(&self.pool, "SELECT id FROM idem_dead_letters ORDER BY id LIMIT 1").await[..] {
            if id != oldest {
                (oldest, since) = (id, Instant::now());
            }
            assert!(since.elapsed() < WEDGED, "letter {id} is never replayed");
            for letter in patiently(async || Ok(self.letters.list(&dead, 100).await?)).await {
                assert!(letter.error.ends_with("3 replays in a row"), "{letter:?}");
                let marked = patiently(async || Ok(self.letters.replay(&Filter::all().ids([letter.id])).await?)).await;
                self.marked_again.update(|count| count + marked);
            }
            sleep(Duration::from_millis(300)).await;
        }
        self.is_over.set(true);
    }

    /// Delivers copies of a letter that is about to be replayed, one after the other.
    async fn deliver_late(&self) {
        let _no_pruning = self.pruner.read().await;
        let next = patiently(async || Ok(self.letters.list(&Filter::all(), 4).await?)).await;
        let mut random = self.random.borrow_mut().fork();
        let Some(letter) = random.choice(next) else { return };
        // A letter outlives its replay's commit if the replayer is killed then, and that claim may have been pruned.
        let contents = patiently(async || Ok(self.letters.show(letter.id).await?)).await;
        if contents.is_none_or(|contents| !contents.done_by.is_empty()) {
            return;
        }
        let received = Received::new(letter.key.unwrap().trim_start_matches("letter")).redelivered(random.bool());
        for _ in 0..8 {
            match DB::bill(&self.pool, &received, false).await {
                Ok(Outcome::Duplicate) => return self.duplicates.update(|count| count + 1),
                Ok(outcome) => panic!("a late copy of letter {} came to {outcome:?}", letter.id),
                Err(error) if matches!(error.downcast_ref(), Some(Error::GivenUp { .. })) => {
                    self.given_up.update(|count| count + 1);
                }
                Err(error) => assert!(idem::is_transient(&*error), "{error:?}"),
            }
        }
    }

    async fn deliver_fresh(&self) {
        let _no_pruning = self.pruner.read().await;
        self.fresh.update(|count| count + 1);
        for is_copy in [false, true] {
            let received = Received::new((-self.fresh.get()).to_string()).redelivered(is_copy);
            let _ = patiently(async || DB::bill(&self.pool, &received, false).await).await;
        }
    }
}
