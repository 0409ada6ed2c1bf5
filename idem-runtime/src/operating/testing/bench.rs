//! The operations that a proof's steps are made of: resetting the state, delivering under observation, and reading the
//! state.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use sqlx::{Connection, Pool};

use crate::backend::Backend;
use crate::error::letter::LetterError;
use crate::error::{Error, transient};
use crate::operating::testing::watch::{BoxError, BoxFuture, Injection, Observations, RunEnd, Watch, WatchedDelivery};
use crate::protocol::autonomous;
use crate::util::sqlx_internals::{sleep, timeout};

/// How often a message is redelivered before it counts as one that never succeeds.
const REDELIVERIES: u32 = 5;

const PAUSE: Duration = Duration::from_millis(10);

/// How long a connection may take to come back to its pool.
const RETURN: Duration = Duration::from_secs(5);

/// The user's closure, called with the proof's pool.
pub(crate) type UserClosure<'p, T> = Box<dyn Fn() -> BoxFuture<'p, Result<T, BoxError>> + 'p>;

/// Boxes a user's closure together with the pool. `finish` converts the closure's value.
pub(crate) fn action<'p, DB, F, X, E, T>(pool: &'p Pool<DB>, act: F, finish: fn(X) -> T) -> UserClosure<'p, T>
where
    DB: Backend,
    F: AsyncFn(&'p Pool<DB>) -> Result<X, E> + 'p,
    E: Into<BoxError>,
    X: 'p,
    T: 'p,
{
    let act = Rc::new(act);
    Box::new(move || {
        let act = Rc::clone(&act);
        Box::pin(async move { act(pool).await.map(finish).map_err(Into::into) })
    })
}

/// Holds the user's closures, and what the proof's deliveries have revealed so far.
pub(crate) struct Bench<'p, DB: Backend, V> {
    pub(crate) pool: &'p Pool<DB>,
    pub(crate) fresh: UserClosure<'p, ()>,
    pub(crate) deliver: UserClosure<'p, ()>,
    pub(crate) state: UserClosure<'p, V>,
    pub(crate) limit: Duration,
    /// The consumer and the key of each claim that this proof's deliveries made or found.
    pub(crate) claims: BTreeSet<(String, String)>,
    /// The library's other tables, such as the ledger of effects, that may have rows for those claims.
    pub(crate) side_tables: BTreeSet<&'static str>,
    /// The highest number of times that any delivery of this proof returned `Pending`.
    pub(crate) most_waits: usize,
    /// The tables that this proof's deliveries have written to, if the database can tell.
    pub(crate) tables: BTreeSet<String>,
}

impl<'p, DB: Backend, V> Bench<'p, DB, V> {
    pub(crate) async fn start_afresh(&self) -> Result<(), Failure> {
        self.within((self.fresh)()).await
    }

    /// Removes the claims that this proof made, with their effects and counts of attempts.
    pub(crate) async fn remove_claims(&self) -> Result<(), Failure> {
        let remove = async {
            for table in &self.side_tables {
                remove_rows(self.pool, table, &self.claims).await?;
            }
            let mut conn = self.pool.acquire().await?;
            for (consumer, key) in &self.claims {
                DB::injector(&mut conn).remove_claim(consumer, key).await?;
            }
            Ok(())
        };
        self.within(remove).await
    }

    /// Prepares the database to refuse writes. Returns a connection to hold until it is passed to `clean_up`.
    pub(crate) async fn prepare(&self) -> Result<DB::Connection, Failure> {
        let prepare = async {
            let options = self.pool.connect_options();
            let mut conn = DB::Connection::connect_with(&options).await?;
            DB::injector(&mut conn).set_up().await?;
            Ok(conn)
        };
        self.within(prepare).await
    }

    /// Removes what was set up to refuse writes, and closes the connection from `prepare`.
    pub(crate) async fn clean_up(&self, mut conn: DB::Connection) -> Result<(), Failure> {
        let clean_up = async {
            DB::injector(&mut conn).clean_up().await?;
            Ok(conn.close().await?)
        };
        self.within(clean_up).await
    }

    pub(crate) async fn state(&self) -> Result<V, Failure> {
        self.within((self.state)()).await
    }

    /// Delivers once, without an injection.
    pub(crate) async fn deliver(&mut self) -> DeliveryResult {
        self.deliver_with(None, None).await
    }

    /// Delivers once, and returns the result with what was observed. `injection` is the index of a failpoint, and the
    /// failure to inject there. `cancel_at` is the number of the await point at which to drop the delivery.
    pub(crate) async fn deliver_with(
        &mut self,
        injection: Option<(usize, Injection)>,
        cancel_at: Option<usize>,
    ) -> DeliveryResult {
        let watch = Watch::new(injection, self.tables.clone());
        let mut watched = self.watched(&watch, cancel_at);
        let ended = timeout(self.limit, &mut watched).await;
        self.most_waits = self.most_waits.max(watched.waits);
        // Drop the delivery's future now. If it has not finished, this is what cancels it.
        drop(watched);

        // Remember the claims and tables that this delivery touched, for the cleanup and for later steps.
        let seen = watch.seen();
        self.claims.extend(seen.claims.iter().cloned());
        self.side_tables.extend(&seen.side_tables);
        self.tables.extend(seen.tables.iter().cloned());
        DeliveryResult {
            is_cancelled: matches!(ended, Ok(RunEnd::Cancelled)),
            result: self.result(ended.ok()),
            seen,
        }
    }

    /// Delivers the message this many times at once.
    pub(crate) async fn deliver_at_once(&mut self, number: usize) -> Vec<Result<(), Failure>> {
        let watch = Watch::new(None, BTreeSet::new());
        let mut deliveries: Vec<_> = (0..number).map(|_| self.watched(&watch, None)).collect();
        let mut ends: Vec<Option<RunEnd>> = (0..number).map(|_| None).collect();
        let all = deliveries.iter_mut().zip(&mut ends);
        let all = join_all(all.map(|(delivery, end)| async move { *end = Some(delivery.await) }));
        timeout(self.limit, all).await.ok();
        drop(deliveries);
        self.claims.extend(watch.seen().claims);
        ends.into_iter().map(|ended| self.result(ended)).collect()
    }

    /// Converts how a delivery ended into its result. `None` means that it did not end within the time limit.
    fn result(&self, ended: Option<RunEnd>) -> Result<(), Failure> {
        match ended {
            Some(RunEnd::Returned(result)) => result.map_err(Failure::Returned),
            Some(RunEnd::Cancelled) => Ok(()),
            Some(RunEnd::Panicked(text)) => Err(Failure::Panicked(text)),
            None => Err(Failure::TimedOut(self.limit)),
        }
    }

    /// Delivers the message as a broker does, until it is acknowledged. Returns the last delivery.
    pub(crate) async fn redeliver(&mut self) -> DeliveryResult {
        let mut left = REDELIVERIES;
        loop {
            let delivery = self.deliver().await;
            if left == 0 || !delivery.result.as_ref().is_err_and(Failure::is_transient) {
                return delivery;
            }
            left -= 1;
            sleep(PAUSE).await;
        }
    }

    /// Returns how many of the pool's connections are in use. It takes the lowest of several samples, because the last
    /// connection used may still be on its way back.
    pub(crate) async fn least_taken(&self) -> usize {
        let mut least = self.taken();
        for _ in 0..20 {
            if least == 0 {
                break;
            }
            sleep(PAUSE).await;
            least = least.min(self.taken());
        }
        least
    }

    fn taken(&self) -> usize {
        (self.pool.size() as usize).saturating_sub(self.pool.num_idle())
    }

    /// Waits until at most `before` connections are in use, and returns `false` if that takes too long. Waiting is
    /// needed because the pool takes connections back in its own tasks.
    pub(crate) async fn all_come_back(&self, before: usize) -> bool {
        let all = async {
            while self.taken() > before {
                sleep(PAUSE).await;
            }
        };
        timeout(self.limit.min(RETURN), all).await.is_ok()
    }

    fn watched(&self, watch: &Arc<Watch>, cancel_at: Option<usize>) -> WatchedDelivery<'p> {
        WatchedDelivery {
            watch: Arc::clone(watch),
            cancel_at,
            waits: 0,
            future: (self.deliver)(),
        }
    }

    /// Runs a future under the proof's time limit.
    async fn within<T>(&self, action: impl Future<Output = Result<T, BoxError>>) -> Result<T, Failure> {
        match timeout(self.limit, action).await {
            Ok(result) => result.map_err(Failure::Returned),
            Err(_) => Err(Failure::TimedOut(self.limit)),
        }
    }
}

/// How one delivery ended, and what was observed during it.
pub(crate) struct DeliveryResult {
    pub(crate) result: Result<(), Failure>,
    pub(crate) is_cancelled: bool,
    pub(crate) seen: Observations,
}

/// How a delivery, or another closure of the user, failed.
pub(crate) enum Failure {
    Returned(BoxError),
    Panicked(String),
    TimedOut(Duration),
}

impl Failure {
    pub(crate) fn is_transient(&self) -> bool {
        match self {
            Failure::Returned(error) => transient::is_transient(&**error),
            Failure::Panicked(_) | Failure::TimedOut(_) => false,
        }
    }

    /// Whether the handler has ignored a database error.
    pub(crate) fn is_aborted(&self) -> bool {
        matches!(self, Failure::Returned(error) if transient::is_aborted(&**error))
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Failure::Returned(error) => write!(f, "{}", chain(&**error)),
            Failure::Panicked(text) => write!(f, "it panicked: {text}"),
            Failure::TimedOut(limit) => write!(f, "it does not finish within {limit:?}"),
        }
    }
}

/// Formats an error followed by its sources, and skips each source whose text is already included.
fn chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let more = error.to_string();
        if !text.contains(&more) {
            text = format!("{text}: {more}");
        }
        source = error.source();
    }
    text
}

/// Removes the rows of these consumers and keys from one of idem's tables for attempts or effects.
async fn remove_rows<DB: Backend>(
    pool: &Pool<DB>,
    table: &str,
    claims: &BTreeSet<(String, String)>,
) -> Result<(), Error> {
    for (consumer, key) in claims {
        let consumer = DB::SYNTAX.literal(consumer);
        let key = DB::SYNTAX.literal(key);
        let delete = format!("DELETE FROM {table} WHERE consumer = {consumer} AND message_id = {key}");
        match autonomous::run_on(pool, &delete).await {
            // Ignore a missing table. An effect with `no_ledger` does not need it, and any other delivery reports by
            // itself that it is missing.
            Ok(_) | Err(Error::Letter(LetterError::NoTables(_))) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}
