use crate::background::schedule::Schedule;
use crate::database::dialect::Backend;
use crate::database::level;
use crate::database::which::{Which, of_its_database};
use crate::error::Error;
use crate::error::step::Step as At;
use crate::format;
use crate::protocol::connection::Link;
use crate::retention::archive::Place;
#[cfg(feature = "postgres")]
use crate::retention::days::{create, past};
use crate::retention::error::PruneError;
#[cfg(feature = "mysql")]
use crate::retention::mysql;
#[cfg(feature = "postgres")]
use crate::retention::postgres;
use crate::retention::pruner::Pruner;
use crate::retention::report::{Due, Pruned};
#[cfg(feature = "sqlite")]
use crate::retention::sqlite;
use crate::retention::statements::{Bounds, Portion, Takes, begin_look};
use crate::retention::{search_path, trace};

impl<DB: Backend> Pruner<DB> {
    /// Removes the claims that are past their window now. Returns when that is done, or at once if another pruner is at
    /// work.
    ///
    /// # Errors
    ///
    /// [`PruneError`]. Claims that were already removed stay removed; a later run continues from there.
    pub async fn run_once(&self) -> Result<Pruned, PruneError> {
        let mut pruned = Pruned::default();
        let run = trace::Run::start();
        let result = self.prune(&mut pruned).await;
        run.end(&pruned, result.as_ref().err());
        result.map(|()| pruned)
    }

    async fn prune(&self, pruned: &mut Pruned) -> Result<(), PruneError> {
        let bounds = Bounds::new(&self.windows);
        let mut link = self.connect().await?;
        // Days come first, even if the rest fails or another pruner is at work.
        let created = self.create_days(&mut link).await;
        pruned.days_created = *created.as_ref().unwrap_or(&0);
        self.windows.check()?;
        self.check_tables(&mut link).await?;
        let steps = self.plan(&mut link, &bounds, pruned).await;
        let mut steps = ended(&mut link, steps).await?;
        self.memory.recall(&mut steps);
        // Consumers can use the connection between two chunks; it may be the only one.
        drop(link);
        // Before the claims, which show that a count is obsolete.
        let attempts = Box::pin(self.prune_attempts(pruned)).await;
        let ledger = Box::pin(self.mark_applied()).await.map_err(PruneError::Database)?;
        self.take_chunks(&bounds, &steps, pruned).await?;
        self.tidy(&steps, pruned).await?;
        let letters = if pruned.is_busy {
            Ok(())
        } else {
            Box::pin(self.prune_letters(pruned)).await
        };
        if let Some(ledger) = ledger.filter(|_| !pruned.is_busy) {
            Box::pin(self.prune_effects(ledger, pruned)).await?;
        }
        created.and(attempts.and(letters).map_err(PruneError::Database))
    }

    /// Prunes in a loop, with a pause between runs, for as long as the future is polled: spawn it once at start-up. If
    /// the database or the archive is unavailable, it tries again after a second, and then at growing intervals.
    ///
    /// Returns only when the pool is closed, which ends it between two chunks or during a pause. After any other error
    /// it tries again, because the cause may be fixed while the program runs, and because days must still be created.
    /// To learn of these errors, use [`on_error`](Pruner::on_error) or the feature `tracing`.
    pub async fn run(&self) -> PruneError {
        let mut schedule = Schedule::start("pruner", &self.pool, self.every);
        loop {
            let result = self.run_once().await;
            if let (Err(error), Some(complain)) = (&result, &self.complain) {
                complain(error);
            }
            if let Err(closed) = schedule.next(result).await {
                return PruneError::Database(closed);
            }
        }
    }

    /// What a run would remove from the plain table. Only counts, and changes nothing.
    ///
    /// # Errors
    ///
    /// Same as [`run_once`](Pruner::run_once).
    pub async fn preview(&self) -> Result<Vec<Due>, PruneError> {
        self.windows.check()?;
        let bounds = Bounds::new(&self.windows);
        let mut link = self.connect().await?;
        self.check_tables(&mut link).await?;
        let due = due(&mut link, &bounds).await;
        let (_, due) = ended(&mut link, due).await.map_err(failed)?;
        Ok(due)
    }

    pub(crate) async fn connect(&self) -> Result<Link<'_, DB>, PruneError> {
        let link = Link::of_pool(&self.pool).await;
        link.map_err(PruneError::Database)
    }

    async fn check_tables(&self, link: &mut Link<'_, DB>) -> Result<(), PruneError> {
        format::check_on(link, At::Prune).await.map_err(PruneError::Database)?;
        search_path::check(link, At::Prune)
            .await
            .map_err(PruneError::Database)?;
        if matches!(self.archive.0, Place::Table)
            && let Some(finding) = search_path::archives(link).await.map_err(failed)?
        {
            return Err(PruneError::Database(search_path::unfit(finding)));
        }
        Ok(())
    }

    /// What to search, and in which order.
    async fn plan(
        &self,
        link: &mut Link<'_, DB>,
        bounds: &Bounds,
        pruned: &mut Pruned,
    ) -> Result<Vec<Portion>, PruneError> {
        // If the run is dropped, its connection is closed, so the server stops the statement.
        let conn = link.guarded();
        // Creating the table needs a right, even if it exists already.
        let probe = "SELECT 1 FROM processed_messages_archive WHERE 1 = 0";
        if matches!(self.archive.0, Place::Table) && DB::run(conn, probe).await.is_err() {
            of_its_database!(DB::which(conn) => create_archive()).map_err(failed)?;
        }
        let consumers = look(link).await.map_err(failed)?;
        let conn = link.connection();
        pruned.without_window = self.windows.without_window(&consumers);
        let steps = if bounds.shortest().is_some() {
            let chunk = self.claims_of_a_chunk();
            of_its_database!(DB::which(conn) => plan(bounds, &consumers, chunk)).map_err(failed)?
        } else {
            Vec::new()
        };
        level::commit::<DB>(conn).await.map_err(failed)?;
        link.disarm();
        Ok(steps)
    }

    /// Creates days ahead in the table by days, and returns how many.
    async fn create_days(&self, link: &mut Link<'_, DB>) -> Result<u32, PruneError> {
        let created = match DB::which(link.guarded()) {
            #[cfg(feature = "postgres")]
            Which::Postgres(conn) => create::create_ahead(conn, &self.windows, self.days_ahead).await?,
            _ => 0,
        };
        link.disarm();
        Ok(created)
    }

    /// Keeps the index useful after a run, and drops the days that are past their window.
    async fn tidy(&self, steps: &[Portion], pruned: &mut Pruned) -> Result<(), PruneError> {
        let mut link = self.connect().await?;
        #[cfg(feature = "postgres")]
        if let Which::Postgres(conn) = DB::which(link.guarded()) {
            if pruned.claims > 0 {
                postgres::brin::desummarize(conn, steps).await;
            }
            if !pruned.is_busy {
                let keep = past::Keep::Windows(&self.windows);
                past::drop_past(conn, keep, &self.archive, pruned).await?;
            }
        }
        link.disarm();
        Ok(())
    }

    /// Claims that go into a file pass through memory, with their stored values.
    pub(crate) fn claims_of_a_chunk(&self) -> u32 {
        match self.archive.takes() {
            Takes::Rows => self.chunk.min(1000),
            Takes::Nothing | Takes::Copies => self.chunk,
        }
    }
}

/// After an error, the state of the connection is unknown. If dropping the link does not close it, because that would
/// lose an in-memory database, everything is rolled back first.
pub(crate) async fn ended<DB: Backend, T, E>(link: &mut Link<'_, DB>, result: Result<T, E>) -> Result<T, E> {
    if result.is_err() {
        link.give_up(0).await;
    }
    result
}

/// Begins a transaction that searches the whole table. Returns the consumers that have claims, at the cost of one
/// lookup for each.
async fn look<DB: Backend>(link: &mut Link<'_, DB>) -> Result<Vec<String>, sqlx::Error> {
    let begin = begin_look(DB::KIND);
    level::begin::<DB>(link.guarded(), Some(begin)).await?;
    link.rolls_back_to(0);
    of_its_database!(DB::which(link.connection()) => consumers())
}

/// The consumers that have claims, and the claims that are past their windows.
pub(crate) async fn due<DB: Backend>(
    link: &mut Link<'_, DB>,
    bounds: &Bounds,
) -> Result<(Vec<String>, Vec<Due>), sqlx::Error> {
    let consumers = look(link).await?;
    let conn = link.connection();
    let due = if bounds.shortest().is_some() {
        of_its_database!(DB::which(conn) => due(bounds, &consumers))?
    } else {
        Vec::new()
    };
    level::commit::<DB>(conn).await?;
    link.disarm();
    Ok((consumers, due))
}

pub(crate) fn failed(error: sqlx::Error) -> PruneError {
    PruneError::Database(match Error::at_claim(error) {
        Error::Database { source, .. } => Error::database(At::Prune)(source),
        other => other,
    })
}
