//! `migrate`: the order in which the tables are checked, created and upgraded.

pub mod sql;

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::route::Route;
use crate::backend::schema::Record;
use crate::backend::tables::optional::{ERRORS_TABLE, JOB_TABLES};
use crate::backend::tables::{HISTORY_TABLE, SIDE_TABLES, SideTable};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::table::DeadLetters;
use crate::features::engines;
use crate::features::reach::{existing, require_none};
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::source::Source;
use crate::protocol::stores;
use crate::registry::{Handler, handlers};
use crate::util::codes::{self, ErrorClass};
use crate::util::erased::erased;
use crate::util::finding::{Finding, Report};
use crate::util::sqlx_internals::nesting;

/// Creates the claims table, or upgrades it in place. It is safe to run at every start and in many processes at once, and
/// leaves sqlx's own migrations table alone. For your own migrations, use the statements in [`sql`].
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "postgres")]
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let pool = sqlx::PgPool::connect("postgres://localhost/shop").await?;
/// idem::migrate(&pool).await?;
/// # Ok(())
/// # }
/// ```
///
/// On PostgreSQL, it also creates the table by days if one of the program's handlers has a `time`: see
/// [`Days`]. If one has `attempts` or an effect, it creates the [side tables](sql::SIDE_TABLES), and if it
/// may, the optional tables for the [history](sql::HISTORY_TABLE), [jobs](sql::JOB_TABLES), [errors](sql::ERRORS_TABLE),
/// [replicas](sql::REPLICA_TABLES) and [declarations](sql::DECLARATION_TABLES).
///
/// On Citus, it adds the trigger that makes deliveries commit in two phases: see [`sql::POSTGRES_CITUS`].
///
/// It records the [format](sql::FORMAT) of the tables in the table `idem_format`, and never lowers it. Without the
/// right to do so, on a read-only server, or in a transaction, it succeeds without the record.
///
/// If the claims table exists and is up to date, it is not changed, and no right to create tables is needed. `migrate`
/// waits for its locks for a minute at most, and deliveries continue meanwhile: a slow handler delays it. Once an upgrade
/// has its locks, deliveries on PostgreSQL and SQLite wait while it builds a missing index. On SQLite, that stalls every
/// writer of the file, for a few seconds with millions of claims.
///
/// It does not fail for faults that are harmless to deliveries, such as an invalid index, or old times on SQLite that
/// are not in UTC. [`doctor`](crate::doctor()) and the command `idem migrate` report those.
///
/// Pass a pool, or a connection outside a transaction: on MySQL, DDL commits the transaction that it runs in, and on
/// PostgreSQL a missing table aborts it. The table's name is not qualified, so the table is looked for and created in
/// the schema given by `search_path` or by the connection's database. On PostgreSQL, `migrate` warns if that table is
/// empty, and the only other one in the database has claims of this program's handlers.
///
/// # Errors
///
/// [`Error::Database`] if the connection fails, or if the table is missing and the user may not create it. If your own
/// migrations create it (see [`sql`]), there is no need to call this. [`Error::Unfit`] if there is a table that merges,
/// repeats or refuses messages: other types, another key, a rule or a trigger that may change its rows. The error says
/// what is wrong; nothing of that is changed. [`doctor`](crate::doctor()) finds these problems too, and more. Also
/// [`Error::Unfit`] if a newer release has recorded its format, in a MySQL group with several primaries, on Citus if
/// the claims are distributed or would be created on a worker node, and if a statement fails on an engine that idem
/// does not support.
///
/// [`Days`]: https://docs.rs/idem-sqlx/latest/idem/retention/struct.Days.html
pub async fn migrate<'c, S, DB>(source: S) -> Result<(), Error>
where
    DB: Backend,
    S: Source<'c, Database = DB>,
{
    start_migration(source.connect().await?).await
}

entry! {
    fn start_migration<'c, DB: Backend>(guard: ConnectionGuard<'c, DB>) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(migrate_guarded(guard))
    }
}

async fn migrate_guarded<DB: Backend>(mut guard: ConnectionGuard<'_, DB>) -> Result<(), Error> {
    let outer = nesting::depth::<DB>(guard.connection());
    let route = guard.route.clone();
    // Wrap the result in `Ok`, so that the guard closes the connection only if the migration is cancelled, and not if
    // it fails. A cancelled migration could leave open the transaction that creates the day partitions.
    let run = guard.run(|conn| async { Ok::<_, !>(migrate_on::<DB>(conn, &route).await) });
    let Ok(migrated) = run.await;
    if migrated.is_err() {
        guard.give_up(outer).await;
    }
    migrated
}

impl<DB: Backend> DeadLetters<DB> {
    /// Like [`migrate`], but creates the [side tables](sql::SIDE_TABLES) even if no handler declares `attempts`.
    ///
    /// # Errors
    ///
    /// Those of [`migrate`].
    pub async fn migrate(&self) -> Result<(), Error> {
        migrate(&self.pool).await?;
        if handlers().any(Handler::needs_side_tables) {
            // `migrate` has just created them.
            return Ok(());
        }
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        guard
            .run(|conn| erased(create_with_history::<DB>(conn, SIDE_TABLES, Step::MigrateLetters)))
            .await
    }
}

#[cfg(feature = "outbox")]
impl<DB: Backend> crate::features::outbox::table::Outbox<DB> {
    /// Creates the [tables of the outbox](sql::OUTBOX_TABLES) that are missing. Like [`migrate`], which does not create
    /// them, it is safe to run at every start and in many processes at once.
    ///
    /// # Errors
    ///
    /// [`Error::Database`], also if a table of another program is called `outbox`. [`Error::Unfit`] if a newer release
    /// has recorded its [format](sql::FORMAT).
    pub async fn migrate(&self) -> Result<(), Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        crate::features::format::check_on(&mut guard, Step::Outbox).await?;
        let run = guard.run(|conn| async move {
            erased(create_with_history::<DB>(conn, sql::OUTBOX_TABLES, Step::Outbox)).await?;
            let restored = DB::restore_outbox_rows(conn).await;
            restored.map_err(Error::database(Step::Outbox))?;
            let atomic = make_commits_atomic::<DB>(conn).await;
            atomic.map_err(Error::database(Step::Outbox))?;
            let noted = stores::prepared::<DB>(conn, &Route::for_pool(&self.pool)).await;
            noted.map_err(Error::database(Step::Outbox))
        });
        run.await
    }
}

#[cfg(feature = "outbox")]
impl<DB: Backend> crate::features::inbox::Queue<DB> {
    /// Creates the [table of all inboxes](sql::INBOX_TABLE) if it is missing. A service does this at its start. Like
    /// [`migrate`], it is safe to run at every start and in many processes at once.
    ///
    /// # Errors
    ///
    /// [`Error::Database`]. [`Error::Unfit`] if the table needs an [upgrade](Self::upgrade), or if a newer release has recorded
    /// its [format](sql::FORMAT).
    pub async fn migrate(&self) -> Result<(), Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        crate::features::format::check_on(&mut guard, Step::Inbox).await?;
        let created = guard
            .run(|conn| erased(create_with_history::<DB>(conn, &[sql::INBOX_TABLE], Step::Inbox)))
            .await;
        drop(guard);
        // The table may lack a column because it is from an earlier release.
        if created.as_ref().is_err_and(|error| !error.is_transient()) {
            self.require_upgraded().await?;
        }
        created
    }
}

#[cfg(feature = "outbox")]
impl<DB: Backend> crate::features::finished::table::FinishedMessages<DB> {
    /// Creates the [table](sql::FINISHED_TABLE) if it is missing.
    ///
    /// # Errors
    ///
    /// [`Error::Database`], and [`Error::Unfit`] if a newer release has recorded its [format](sql::FORMAT).
    pub async fn migrate(&self) -> Result<(), Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        crate::features::format::check_on(&mut guard, Step::Finished).await?;
        guard
            .run(|conn| erased(create_with_history::<DB>(conn, &[sql::FINISHED_TABLE], Step::Finished)))
            .await
    }
}

/// Migrates, and explains a failure if the server is a known unsupported engine.
async fn migrate_on<DB: Backend>(conn: &mut DB::Connection, route: &Route) -> Result<(), Error> {
    let engine = engines::find::<DB>(conn).await;
    let engine = engine.map_err(Error::database(Step::Migrate))?;
    #[cfg(feature = "tracing")]
    if let Some(Finding { what, remedy, .. }) = &engine {
        tracing::warn!(target: "idem", what, remedy, "unsupported server");
    }
    let migrated = migrate_tables::<DB>(conn, route).await;
    migrated.map_err(|error| engines::explain(engine, error))
}

/// Creates or upgrades the tables that this program's handlers need, and records their format. Fails if the table of
/// claims is unfit for use.
async fn migrate_tables<DB: Backend>(conn: &mut DB::Connection, route: &Route) -> Result<(), Error> {
    let failed = || Error::database(Step::Migrate);

    // Refuse tables that a newer release has migrated to a format that this one does not know.
    let recorded = Record::read_retrying::<DB>(conn).await.map_err(failed())?;
    recorded.require_known()?;
    // Create or upgrade the table of claims if a test query on it fails. A lock timeout is returned instead, because it
    // says nothing about the table.
    if let Err(error) = DB::probe_claims(conn).await {
        if codes::classify(&error) == ErrorClass::LockTimeout {
            return Err(failed()(error));
        }
        upgrade::<DB>(conn).await?;
    }

    // Replace the column defaults of older releases, and create the first daily partitions if a handler needs them.
    DB::upgrade_defaults(conn).await.map_err(failed())?;
    DB::create_first_days(conn).await.map_err(Error::database(Step::Days))?;

    // Fail if the table of claims still has a fault, such as a wrong primary key.
    require_none(unfit::<DB>(conn).await.map_err(failed())?)?;

    warn_of_other_schema::<DB>(conn, route).await.map_err(failed())?;

    // Create the tables for attempts, dead letters and effects only if a handler uses them.
    if handlers().any(Handler::needs_side_tables) {
        erased(create_with_history::<DB>(conn, SIDE_TABLES, Step::MigrateLetters)).await?;
    }

    // Remember this schema or database, so that two which would derive the same keys for effects can be reported.
    if crate::features::effects::checks::are_declared() {
        stores::prepared::<DB>(conn, route).await.map_err(failed())?;
    }

    // Set up two-phase commits on a cluster that needs them, and record the tables' new format.
    make_commits_atomic::<DB>(conn).await.map_err(failed())?;
    recorded.raise::<DB>(conn).await.map_err(failed())
}

/// Warns if this program's claims seem to have stayed behind in another schema.
async fn warn_of_other_schema<DB: Backend>(conn: &mut DB::Connection, route: &Route) -> sqlx::Result<()> {
    let consumers: BTreeSet<&str> = handlers().map(|handler| handler.consumer).collect();
    // A tenant is meant to have its own table. In the caller's transaction, a lookup that fails would abort it.
    if consumers.is_empty() || route.tenant.is_some() || nesting::depth::<DB>(conn) > 0 {
        return Ok(());
    }
    for finding in DB::examine_other_schema(conn, &consumers).await? {
        finding.announce("another schema has this program's claims");
    }
    Ok(())
}

/// Sets up atomic commits on a cluster that needs it. If the server refuses, this only logs a warning, because
/// `migrate` must work without the right to change existing tables. The doctor reports what is missing.
async fn make_commits_atomic<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<()> {
    // Do nothing inside the caller's transaction, because an error from the server, such as a missing right, would
    // abort that transaction.
    if nesting::depth::<DB>(conn) > 0 {
        return Ok(());
    }
    match DB::make_commits_atomic(conn).await {
        Err(error) if codes::classify(&error) != ErrorClass::Disconnected => {
            #[cfg(feature = "tracing")]
            tracing::warn!(target: "idem", %error, "two-phase commits are not set up");
            Ok(())
        }
        done => done,
    }
}

/// Creates those of `tables` that are missing. Each table is looked for first, so that an existing table needs no right
/// to create it, and is not hidden by a new one in an earlier schema. `place` is a statement that selects the schema,
/// or is empty.
async fn create<DB: Backend>(
    conn: &mut DB::Connection,
    tables: &[SideTable],
    place: &str,
    step: Step,
) -> Result<(), Error> {
    let failed = || Error::database(step);
    for table in tables {
        let found = DB::query(conn, table.find(DB::SYNTAX)).await.map_err(failed())?;
        let statements = if found.rows.is_empty() {
            let after = DB::after_create(conn, table.name).await.map_err(failed())?;
            format!("{}{place}{}{after}", DB::BEFORE_CREATE, table.create(DB::SYNTAX))
        } else {
            table.probe()
        };
        DB::query(conn, statements).await.map_err(failed())?;
    }
    Ok(())
}

/// Creates a feature's tables, and the optional ones that go with them.
async fn create_with_history<DB: Backend>(
    conn: &mut DB::Connection,
    tables: &[SideTable],
    step: Step,
) -> Result<(), Error> {
    let optional: &[&[SideTable]] = match step {
        Step::MigrateLetters => &[
            &[HISTORY_TABLE],
            JOB_TABLES,
            &[ERRORS_TABLE],
            sql::REPLICA_TABLES,
            sql::DECLARATION_TABLES,
        ],
        _ => &[&[HISTORY_TABLE]],
    };

    // Look for all tables at once, because at nearly every start they all exist.
    let all: Vec<&SideTable> = tables.iter().chain(optional.iter().copied().flatten()).collect();
    let found = existing::<DB>(conn, &all).await.map_err(Error::database(step))?;
    let exists = |table: &SideTable| found.iter().any(|name| name == table.name);

    if tables.iter().all(exists) {
        // Fail if one of them lacks a column.
        let probes: Vec<String> = tables.iter().map(SideTable::probe).collect();
        let result = DB::query(conn, probes.join("; ")).await;
        result.map_err(Error::database(step))?;
    } else {
        create::<DB>(conn, tables, "", step).await?;
    }
    if optional.iter().all(|group| group.iter().all(exists)) {
        return Ok(());
    }
    create_if_possible::<DB>(conn, optional, step).await
}

/// Creates the tables of declarations for [`declare`](crate::declare()), which needs none of idem's other optional
/// tables.
#[cfg(feature = "declarations")]
pub(crate) async fn create_declaration_tables<DB: Backend>(pool: &sqlx::Pool<DB>) -> Result<(), Error> {
    let mut guard = ConnectionGuard::acquire(pool).await?;
    crate::features::format::check_on(&mut guard, Step::Declarations).await?;
    guard
        .run(|conn| create_if_possible::<DB>(conn, &[sql::DECLARATION_TABLES], Step::Declarations))
        .await
}

/// Creates optional tables if the user may. Every program works without them, so only a broken connection is an error.
async fn create_if_possible<DB: Backend>(
    conn: &mut DB::Connection,
    groups: &[&[SideTable]],
    step: Step,
) -> Result<(), Error> {
    // Create nothing inside the caller's transaction, because an error from the server, such as a missing right, would
    // abort that transaction.
    if nesting::depth::<DB>(conn) > 0 {
        return Ok(());
    }
    match create_beside_claims::<DB>(conn, groups, step).await {
        Err(Error::Database { source, .. }) if codes::classify(&source) != ErrorClass::Disconnected => Ok(()),
        created => created,
    }
}

/// Creates the tables in the schema of the claims table. Does nothing if the user may not create tables there.
async fn create_beside_claims<DB: Backend>(
    conn: &mut DB::Connection,
    groups: &[&[SideTable]],
    step: Step,
) -> Result<(), Error> {
    let failed = || Error::database(step);

    // Find the schema of the claims table. If there is no such table, do nothing.
    let (Record::Missing(neighbour) | Record::Found(neighbour, _)) = DB::locate_format(conn).await.map_err(failed())?
    else {
        return Ok(());
    };
    // Check first that this user may create tables. Otherwise every start would leave a refused CREATE in the server's
    // log.
    let may_create = DB::query(conn, DB::may_record_format(&neighbour, true)).await;
    if may_create.map_err(failed())?.rows.is_empty() {
        return Ok(());
    }
    // Create the tables in the schema of the claims table, not in the first schema of the search path. They are added
    // to existing installations automatically, and several tenants might otherwise end up sharing them.
    let place = DB::create_beside(&neighbour);
    for tables in groups {
        create::<DB>(conn, tables, &place, step).await?;
    }
    Ok(())
}

/// Creates or upgrades the claims table, unless it has a fault that forbids an upgrade.
async fn upgrade<DB: Backend>(conn: &mut DB::Connection) -> Result<(), Error> {
    // Ignore an error here: if the table cannot be examined, the upgrade below fails and says why.
    let findings = unfit::<DB>(conn).await.unwrap_or_default();
    if findings.iter().any(|finding| finding.forbids_upgrade) {
        return require_none(findings);
    }
    let Err(error) = DB::upgrade_claims(conn).await else {
        return Ok(());
    };
    // The upgrade failed, so look for a fault of the table that explains it. Findings that only say what the table
    // lacks are left out, because the error already says that.
    let mut findings = unfit::<DB>(conn).await.unwrap_or_default();
    findings.retain(|finding| finding.check != "table" || finding.forbids_upgrade);
    if findings.is_empty() {
        return Err(Error::database(Step::Migrate)(error));
    }
    let report = Report::new(findings);
    let source = error.into();
    Err(Error::Unfit { report, source })
}

/// Returns those faults of the claims table that affect every program which uses it.
async fn unfit<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    DB::examine_claims(conn, &mut findings).await?;
    findings.retain(Finding::is_of_the_table);
    Ok(findings)
}
