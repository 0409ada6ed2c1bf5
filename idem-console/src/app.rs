//! The state that all requests to one console share.

use std::sync::Arc;
use std::time::Duration;

use idem::doctor::Report;
use idem::effects::Ledger;
use idem::failures::{Filter, Letter};
use idem::operator::{Actions, Operator, Rate};
use idem::replicas::Replicas;
use idem::{Backend, DeadLetters, Outbox};
use sqlx::Pool;
use tokio::sync::Semaphore;

use crate::cache::{Cache, Latest, Pace};
use crate::log::Log;
use crate::loops::Loops;
use crate::problem::Problem;
use crate::summary::Tables;
use crate::visit::{Mode, Visit};

/// How many pages may query the database at once. The console may share its pool with a service, whose deliveries need
/// the connections.
const PAGES_AT_ONCE: usize = 3;

const CONCERNS: Pace = Pace {
    factor: 100,
    shortest: Duration::from_secs(4),
    longest: Duration::from_secs(30),
    timeout: Duration::from_secs(20),
};

/// How often the processes' status rows are read: for every page, so that a pause which was made through another
/// process shows at once.
const REPLICAS: Pace = Pace {
    factor: 0,
    shortest: Duration::ZERO,
    longest: Duration::from_secs(1),
    timeout: Duration::from_secs(10),
};

const RATES: Pace = Pace {
    factor: 200,
    shortest: Duration::from_secs(4),
    longest: Duration::from_mins(2),
    timeout: Duration::from_mins(1),
};

const DOCTOR: Pace = Pace {
    factor: 500,
    shortest: Duration::from_mins(1),
    longest: Duration::from_mins(10),
    timeout: Duration::from_mins(2),
};

pub(crate) struct App<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    pub(crate) claims: Operator<DB>,
    pub(crate) letters: DeadLetters<DB>,
    pub(crate) ledger: Ledger<DB>,
    pub(crate) outbox: Outbox<DB>,
    pub(crate) mode: Mode,
    pub(crate) loops: Option<Arc<dyn Loops>>,
    pub(crate) log: Log,
    pub(crate) concerns: Cache<Tables>,
    replicas: Cache<Replicas>,
    pub(crate) rates: Cache<Vec<Rate>>,
    pub(crate) doctor: Cache<Report>,
    /// Limits how many pages query the database at once.
    pub(crate) turns: Semaphore,
}

impl<DB: Backend> App<DB> {
    pub(crate) fn new(pool: &Pool<DB>) -> Self {
        Self {
            pool: pool.clone(),
            claims: Operator::new(pool),
            letters: DeadLetters::new(pool),
            ledger: Ledger::new(pool),
            outbox: Outbox::new(pool),
            mode: Mode::default(),
            loops: None,
            log: Log::default(),
            concerns: Cache::new(CONCERNS),
            replicas: Cache::new(REPLICAS),
            rates: Cache::new(RATES),
            doctor: Cache::new(DOCTOR),
            turns: Semaphore::new(PAGES_AT_ONCE),
        }
    }

    pub(crate) async fn read_replicas(&self) -> Latest<Replicas> {
        let pool = self.pool.clone();
        self.replicas.get(async move { Ok(Replicas::read(&pool).await?) }).await
    }

    /// Lists the first 50 dead letters that match a filter for one message.
    pub(crate) async fn letters_of(&self, message: &Filter) -> Result<Vec<Letter>, idem::Error> {
        // Ask for far more rows than needed. With a low limit, PostgreSQL scans the table in order and ignores the
        // index.
        let mut letters = self.letters.list(message, 100_000).await?;
        letters.truncate(50);
        Ok(letters)
    }

    /// Runs the doctor's checks. A read-only console drops the findings about privileges, because its role or server
    /// may be unable to write on purpose.
    pub(crate) fn examine(&self) -> impl Future<Output = Result<Report, Problem>> + use<DB> {
        let pool = self.pool.clone();
        let is_read_only = self.mode.is_read_only;
        async move {
            let mut report = idem::doctor(&pool).await?;
            report
                .findings
                .retain(|finding| !is_read_only || !matches!(finding.check, "rights" | "unchecked-sequence"));
            Ok(report)
        }
    }

    /// Returns the operators' actions, which record the visitor's name in the history.
    pub(crate) fn actions(&self, visit: &Visit) -> Actions<DB> {
        Actions::new(
            &self.pool,
            &format!("{} (console)", visit.who.as_deref().unwrap_or_default()),
        )
    }

    /// Logs a change, and expires the overview's cached list of problems.
    pub(crate) fn changed(&self, visit: &Visit, what: String) {
        self.log.write(visit.who.as_deref().unwrap_or_default(), what);
        self.concerns.expire();
    }
}
