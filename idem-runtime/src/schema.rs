#[cfg(feature = "mysql")]
pub(crate) mod mysql;
pub(crate) mod patience;
#[cfg(feature = "postgres")]
pub(crate) mod postgres;
mod record;
mod side;
pub mod sql;
#[cfg(feature = "sqlite")]
pub(crate) mod sqlite;

use crate::database::dialect::Backend;
use crate::database::level;
use crate::database::route::Route;
#[cfg(feature = "outbox")]
use crate::database::side_tables::OUTBOX_TABLES;
use crate::database::side_tables::SIDE_TABLES;
use crate::database::which::{Which, of_its_database};
use crate::doctor;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::failures::dead_letters::DeadLetters;
use crate::fault::{self, Fault};
use crate::finding::{Finding, Report};
#[cfg(feature = "outbox")]
use crate::format;
#[cfg(feature = "outbox")]
use crate::outbox::table::Outbox;
use crate::protocol::connection::Link;
use crate::protocol::source::Source;
use crate::protocol::stores;
#[cfg(feature = "postgres")]
use crate::retention::days::create::create_if_needed;
use crate::retention::registry::{Handler, handlers};

/// Creates the table of claims, or upgrades it in place. It is safe to run at every start and in many processes at
/// once, and leaves sqlx's own migrations table alone. For your own migrations, use the statements in [`sql`].
///
/// On PostgreSQL, it also creates the table by days if one of the program's handlers has a `time`: see
/// [`Days`]. If one has `attempts` or an effect, it creates the [side tables](sql::SIDE_TABLES).
///
/// It records the [format](sql::FORMAT) of the tables in the table `idem_format`, and never lowers it. Without the
/// right to do so, on a read-only server, or in a transaction, it succeeds without the record.
///
/// If the table of claims exists and is up to date, it is not changed, and no right to create tables is needed. `migrate`
/// waits for its locks for a minute at most, and deliveries continue meanwhile: a slow handler delays it. Once an upgrade
/// has its locks, deliveries on PostgreSQL and SQLite wait while it builds a missing index. With two million claims, that
/// took half a second on PostgreSQL and under two seconds on SQLite, where it stalls every writer of the file.
///
/// It does not fail for what does deliveries no harm, such as an invalid index, or old times on SQLite that are not in
/// UTC. [`doctor`](crate::doctor()) and the command `idem migrate` report those.
///
/// Pass a pool, or a connection outside a transaction: on MySQL, DDL commits the transaction that it runs in, and on
/// PostgreSQL a missing table aborts it. The table's name is not qualified, so the table is looked for and created in
/// the schema given by `search_path` or by the connection's database.
///
/// # Errors
///
/// [`Error::Database`] if the connection fails, or if the table is missing and the user may not create it. If your own
/// migrations create it (see [`sql`]), there is no need to call this. [`Error::Unfit`] if there is a table that merges,
/// repeats or refuses messages: other types, another key, a rule or a trigger that may change its rows. The error says
/// what is wrong; nothing of that is changed. [`doctor`](crate::doctor()) finds these problems too, and more. Also
/// [`Error::Unfit`] if a newer release has recorded its format, and in a MySQL group with several primaries.
///
/// [`Days`]: https://docs.rs/idem-sqlx/latest/idem/retention/struct.Days.html
pub async fn migrate<'c, S, DB>(source: S) -> Result<(), Error>
where
    DB: Backend,
    S: Source<'c, Database = DB>,
{
    let mut link = source.connect().await?;
    let outer = level::depth::<DB>(link.connection());
    // Days are created in a transaction. If this is dropped during it, the connection must not go back to the pool.
    let route = link.route.clone();
    let migrated = migrate_on::<DB>(link.guarded(), &route).await;
    link.disarm();
    if migrated.is_err() {
        link.give_up(outer).await;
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
        let mut link = Link::of_pool(&self.pool).await?;
        side::create::<DB>(link.guarded(), SIDE_TABLES, Step::MigrateLetters).await?;
        link.disarm();
        Ok(())
    }
}

#[cfg(feature = "outbox")]
impl<DB: Backend> Outbox<DB> {
    /// Creates the [tables of the outbox](sql::OUTBOX_TABLES) that are missing. Like [`migrate`], which does not create
    /// them, it is safe to run at every start and in many processes at once.
    ///
    /// # Errors
    ///
    /// [`Error::Database`], also if a table of another program is called `outbox`. [`Error::Unfit`] if a newer release
    /// has recorded its [format](sql::FORMAT).
    pub async fn migrate(&self) -> Result<(), Error> {
        let mut link = Link::of_pool(&self.pool).await?;
        format::check_on(&mut link, Step::Outbox).await?;
        side::create::<DB>(link.guarded(), OUTBOX_TABLES, Step::Outbox).await?;
        let noted = stores::prepared::<DB>(link.connection(), &Route::of(&self.pool)).await;
        noted.map_err(Error::database(Step::Outbox))?;
        link.disarm();
        Ok(())
    }
}

async fn migrate_on<DB: Backend>(conn: &mut DB::Connection, route: &Route) -> Result<(), Error> {
    let failed = || Error::database(Step::Migrate);
    let recorded = record::read::<DB>(conn).await.map_err(failed())?;
    recorded.require_known()?;
    let probed: Result<(), sqlx::Error> = of_its_database!(DB::which(&mut *conn) => probe());
    // If another session locks the whole table for longer than this one waits, that says nothing about the table.
    if let Err(error) = probed {
        if fault::of(&error) == Fault::LockTimeout {
            return Err(failed()(error));
        }
        upgrade::<DB>(conn).await?;
    }
    #[cfg(feature = "postgres")]
    if let Which::Postgres(conn) = DB::which(conn) {
        postgres::defaults(conn).await.map_err(failed())?;
        let days = create_if_needed(conn).await;
        days.map_err(Error::database(Step::Days))?;
    }
    let findings = unfit::<DB>(conn).await.map_err(failed())?;
    if findings.is_empty() {
        if handlers().any(Handler::needs_side_tables) {
            side::create::<DB>(conn, SIDE_TABLES, Step::MigrateLetters).await?;
        }
        if doctor::effects::are_declared() {
            stores::prepared::<DB>(conn, route).await.map_err(failed())?;
        }
        return record::raise::<DB>(conn, recorded).await.map_err(failed());
    }
    Err(Error::Unfit {
        report: Report::of(findings),
        source: Cause::unfit(),
    })
}

async fn upgrade<DB: Backend>(conn: &mut DB::Connection) -> Result<(), Error> {
    // If the table cannot be examined, the upgrade will say why.
    let findings = unfit::<DB>(conn).await.unwrap_or_default();
    if findings.iter().any(|finding| finding.forbids_upgrade) {
        return Err(Error::Unfit {
            report: Report::of(findings),
            source: Cause::unfit(),
        });
    }
    let migrated: Result<(), sqlx::Error> = of_its_database!(DB::which(&mut *conn) => migrate());
    if let Err(error) = migrated {
        // The table may be of a kind that cannot be upgraded. The error already says what it lacks.
        let mut findings = unfit::<DB>(conn).await.unwrap_or_default();
        findings.retain(|finding| finding.check != "table" || finding.forbids_upgrade);
        return Err(if findings.is_empty() {
            Error::database(Step::Migrate)(error)
        } else {
            Error::Unfit {
                report: Report::of(findings),
                source: error.into(),
            }
        });
    }
    Ok(())
}

/// What is wrong with the table, for everyone who uses it.
async fn unfit<DB: Backend>(conn: &mut DB::Connection) -> Result<Vec<Finding>, sqlx::Error> {
    let mut findings = Vec::new();
    match DB::which(conn) {
        #[cfg(feature = "postgres")]
        Which::Postgres(conn) => doctor::postgres::examine_table(conn, &mut findings).await?,
        #[cfg(feature = "mysql")]
        Which::MySql(conn) => doctor::mysql::examine_table(conn, &mut findings).await?,
        #[cfg(feature = "sqlite")]
        Which::Sqlite(conn) => doctor::sqlite::examine_table(conn, &mut findings).await?,
        #[cfg(not(any(feature = "postgres", feature = "mysql", feature = "sqlite")))]
        Which::None(none) => match *none {},
    };
    findings.retain(Finding::is_of_the_table);
    Ok(findings)
}
