//! Checks the tables, the database's settings and the program's handlers.

mod groups;
pub(crate) mod program;
pub(crate) mod side_tables;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::inspect::Purpose;
use crate::backend::prune::Bounds;
use crate::backend::route::Route;
use crate::backend::schema::Record;
use crate::backend::tables::{EFFECTS, INBOX_TABLE, LEASES, LETTERS};
use crate::error::Error;
use crate::error::step::Step;
#[cfg(feature = "outbox")]
use crate::features::outbox::{self, Relay};
use crate::features::{dead_letters, effects, engines, format};
use crate::operating::retention::pruner::run;
use crate::operating::retention::{recorded, search_path};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::stores::{self, StoreCollision};
use crate::registry::handlers;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;
use crate::util::erased::erased;
use crate::util::finding::counted;
#[doc(hidden)]
pub use crate::util::finding::one_line;
pub use crate::util::finding::{Finding, Report, Severity};
use crate::util::sort::sort_by_key;

/// Looks for anything that would lose or repeat messages, or fill the disk: in the tables, the session's settings, the
/// claims past their window, and this program's handlers. It only reads. For a check at start-up:
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: sqlx::SqlitePool) -> Result<(), Box<dyn std::error::Error>> {
/// let report = idem::doctor(&pool).await?;
/// if !report.is_healthy() {
///     return Err(report.to_string().into());
/// }
/// # Ok(())
/// # }
/// ```
///
/// Each [`Finding`] in the [`Report`] has a [`Severity`], says what is wrong, and gives a remedy. The report is healthy
/// unless one of them is an error, so log its warnings too.
///
/// # Checks
///
/// | check | what it looks at |
/// |---|---|
/// | `table` | the tables and their columns exist |
/// | `format` | no newer release has migrated the tables; [`Report::format`] has what is recorded |
/// | `search-path` | each table exists only once where statements may look for it, and they find it; each outbox has its own leases |
/// | `other-schema` | on PostgreSQL, the table of claims is empty, while the only other one in the database has this program's claims; not checked for a [`Tenant`](crate::Tenant) |
/// | `primary-key` | it is exactly the consumer and the key (and the message's day), without anything that differs between deliveries |
/// | `columns` | keys compare byte by byte and are never truncated |
/// | `encoding`, `rollback`, `engines` | keys are not merged, and a failed delivery is rolled back completely |
/// | `durability` | committed data survives a crash, so no acknowledged message is lost; where effects or the outbox are used, this is an error |
/// | `index`, `pruner` | the pruner finds old claims without reading the whole table, and the server supports its statements |
/// | `rights` | the user has the rights it needs, and the server accepts writes |
/// | `references` | no foreign key of another table keeps claims from being pruned |
/// | `triggers`, `row-security` | the table of claims has no triggers, rules or policies, and no policy hides rows of the side tables or the outbox |
/// | `isolation`, `clock`, `pooler` | the session's settings; whether there is a pooler in between, and prepared statements survive it |
/// | `pooler-unchecked` | on PostgreSQL, the check for a pooler could not run; it needs two connections |
/// | `web-roles` | on PostgreSQL, the tables are not granted to the roles of a web API, such as Supabase's `anon` |
/// | `primaries` | on MySQL, the server is not one of several primaries of a group |
/// | `server` | the server is no unsupported engine that only speaks the protocol of PostgreSQL or MySQL |
/// | `citus`, `two-phase` | on Citus, claims and events are on the coordinator, and commit atomically with writes to workers |
/// | `lost-machines` | how long MySQL or MariaDB keeps the transactions of a machine that has disappeared without closing its connections |
/// | `windows`, `prune-lag`, `growth` | windows that are too short, claims that should have been removed, claims that are kept forever |
/// | `hex-claims` | on PostgreSQL, whether a conversion from `bytea` has turned claims into hex, which no delivery recognizes |
/// | `random-keys` | on PostgreSQL, whether a large table has mostly random UUIDs, which multiply its WAL |
/// | `sequence` | on PostgreSQL, no sequence is behind its table; without the right to read one, the check uses up one of its values |
/// | `days` | there are partitions for today and the days ahead |
/// | `side-tables` | the tables for attempts, dead letters, effects and the outbox exist if they are needed, and have their columns and the right engine |
/// | `letter-window` | dead letters that are kept forever, or should have been discarded |
/// | `letter-replay`, `letter-claim` | dead letters without a handler, without a worker although they are marked for replay, or without their claim |
/// | `effect-outcome`, `effect-stranded` | effects that may have happened, or have happened for a message that is not processed |
/// | `effect-unanswered` | calls that got no answer, and that nobody has repeated for two minutes |
/// | `effect-name` | effects under way whose name no handler has any more |
/// | `outbox-lag`, `outbox-owner` | events that have been due for over five minutes, or for over a minute while some keys have no relay |
/// | `outbox-schemas` | on PostgreSQL, events in the outboxes of other schemas, where no relay runs |
/// | `outbox-refused`, `outbox-dead` | events that the broker refuses or that are dead letters, and the keys that wait for them |
/// | `outbox-order` | positions that do not ascend: a cached sequence on PostgreSQL, or several servers on MySQL and MariaDB |
/// | `outbox-gates` | on MySQL and MariaDB, the two rows that publishing transactions lock |
/// | `outbox-age` | only in `Relay::doctor`: events may be sent again after a handler of this program has forgotten them |
/// | `inbox-lag` | messages that have been due in the inbox for over five minutes, or have waited for over a day |
/// | `tenants` | this process has effects or events in several stores that lack a [`Tenant`](crate::Tenant), or have the same |
/// | `coalesce` | why handlers form no [groups](crate::coalescing), and what the members of a group would share |
/// | `shared-consumer` | handlers that share a consumer's name |
/// | `owner`, `changes` | handlers or an outbox that several namespaces share; changes to handlers that were refused or accepted in the last week |
/// | `recorded-window` | a window that is set for a consumer by name, and is shorter than its recorded one |
/// | `renamed-consumer` | a consumer without claims, next to claims of one that is unknown and has no record: it may have been renamed, and no longer recognises what it has processed |
///
/// The checks of the outbox and the inbox need the feature `outbox`, and run where its tables exist.
///
/// # Errors
///
/// [`Error`] if the database cannot be queried. A problem with the database is not an error but a [`Finding`].
pub async fn doctor<DB: Backend>(pool: &Pool<DB>) -> Result<Report, Error> {
    doctor_with(pool, &Windows::of_handlers()).await
}

/// Like [`doctor`], but with these windows instead of those that the handlers declare.
///
/// # Errors
///
/// Same as [`doctor`].
pub async fn doctor_with<DB: Backend>(pool: &Pool<DB>, windows: &Windows) -> Result<Report, Error> {
    erased(report(pool, windows, None, Vec::new())).await
}

#[cfg(feature = "outbox")]
impl<DB: Backend, P> Relay<DB, P> {
    /// Like [`doctor`], for a program that runs this relay: missing tables and rights of the outbox
    /// are errors, and [`max_age`](Self::max_age) is compared with the windows of this program's handlers. It cannot
    /// see the windows of receivers in other programs.
    ///
    /// # Errors
    ///
    /// Same as [`doctor`].
    pub async fn doctor(&self) -> Result<Report, Error> {
        let windows = Windows::of_handlers();
        let findings = outbox::checks::age(self.age_limit(), &windows).into_iter().collect();
        let purpose = Some(Purpose::outbox(true));
        erased(report(&self.outbox.pool, &windows, purpose, findings)).await
    }
}

/// Runs every check, and returns a report that includes the given `findings`. If `outbox` is given, the tables of the
/// outbox have to exist.
async fn report<DB: Backend>(
    pool: &Pool<DB>,
    windows: &Windows,
    outbox: Option<Purpose>,
    mut findings: Vec<Finding>,
) -> Result<Report, Error> {
    // Start with the checks that need no database: the handlers, and their retention periods (windows).
    program::examine(windows, &mut findings);
    if let Err(invalid) = windows.check() {
        let remedy = "make `retain` longer, or correct `redelivery`";
        findings.push(Finding::error("windows", invalid.to_string(), remedy));
    }

    // Warn if the server only imitates a supported database, and then run the checks that query it.
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let engine = guard.run(|conn| engines::find::<DB>(conn)).await;
    let mut engine = engine.map_err(Error::database(Step::Doctor))?;
    findings.extend(engine.clone());
    let examined = examine(guard, pool, windows, outbox, findings).await;

    // A pooler that reads statements may have refused one of the checks.
    if let Err(Error::Database { source, .. }) = &examined
        && engine.is_none()
        && engines::is_of_the_statement(source)
    {
        let pooler = DB::find_pooler(pool).await.filter(|pooler| pooler.intercepts);
        engine = pooler.map(|pooler| pooler.finding);
    }
    // If the checks failed because of an unsupported engine or pooler, return that as a finding instead of an error.
    examined.or_else(|error| match engines::explain(engine, error) {
        Error::Unfit { report, .. } => Ok(report),
        error => Err(error),
    })
}

/// Runs the checks that query the database, and returns a report that includes the given `findings`.
async fn examine<DB: Backend>(
    mut guard: ConnectionGuard<'_, DB>,
    pool: &Pool<DB>,
    windows: &Windows,
    outbox: Option<Purpose>,
    mut findings: Vec<Finding>,
) -> Result<Report, Error> {
    let failed = || Error::database(Step::Doctor);

    // Read which format the tables have.
    let record = erased(Record::read_guarded(&mut guard)).await.map_err(failed())?;
    // Stop if a newer release migrated the tables. The other checks and their remedies only apply to the formats that
    // this release knows.
    if let Some(finding) = record.finding() {
        findings.insert(0, finding);
        return Ok(sorted(findings, &record));
    }

    // Check the server and the tables of claims. `has_table` says whether `processed_messages` exists.
    let day_window = match windows.retain_of_days() {
        Some(Retain::For(window)) => Some(window),
        None | Some(Retain::Forever) => None,
    };
    let has_table = guard.run(|conn| DB::examine_all(conn, day_window, &mut findings)).await;
    let has_table = has_table.map_err(failed())?;
    let is_path_sound = findings.iter().all(|finding| finding.check != "search-path");
    if is_path_sound && Route::for_pool(pool).tenant.is_none() {
        let consumers = handlers().map(|handler| handler.consumer).collect();
        let elsewhere = guard.run(|conn| DB::examine_other_schema(conn, &consumers)).await;
        findings.extend(elsewhere.map_err(failed())?);
    }
    findings.extend(search_path::archives(&mut guard).await.map_err(failed())?);

    // Check the tables of the other features, such as dead letters and the outbox.
    let features = guard.run(|conn| erased(examine_features(conn, pool, windows, has_table, outbox, &mut findings)));
    features.await.map_err(failed())?;
    if has_table {
        // Check for claims that should have been pruned or never will be. That depends on the retention periods that
        // programs have recorded, and on whether there is an inbox, whose waiting messages keep claims longer.
        let mut windows = recorded::windows(&mut guard, windows).await?;
        let inbox = autonomous::run_if_possible(&mut guard, &INBOX_TABLE, "SELECT id FROM idem_inbox WHERE 1 = 0");
        windows.has_inbox = matches!(inbox.await, Ok(Some(_)));
        let recorded = examine_records(&mut guard, &windows, &mut findings).await?;
        age::<DB>(&mut guard, &windows, &recorded, &mut findings).await;
        weigh_growth(&mut guard, &mut findings).await;
    }

    // Give the connection back first, because the check for a pooler may need it.
    drop(guard);
    findings.extend(DB::find_pooler(pool).await.map(|pooler| pooler.finding));
    Ok(sorted(findings, &record))
}

/// Checks the recorded declarations and retention periods, and returns the names of the consumers that have a record.
#[cfg_attr(
    not(feature = "declarations"),
    allow(unused_variables, clippy::unused_async, reason = "that feature reads it")
)]
async fn examine_records<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    windows: &Windows,
    findings: &mut Vec<Finding>,
) -> Result<Vec<String>, Error> {
    for consumer in &windows.below_record {
        findings.push(Finding::warning(
            "recorded-window",
            format!(
                "the retention window that is set for the consumer `{consumer}` is shorter than the one that its \
                 handler declares in the database"
            ),
            "remove the shorter window, and set `retain` on the handler instead",
        ));
    }
    #[cfg(feature = "declarations")]
    if let Some(stored) = crate::features::declarations::table::Snapshot::read(guard).await? {
        crate::features::declarations::checks::examine(&stored, findings);
        return Ok(stored.records.into_keys().collect());
    }
    Ok(Vec::new())
}

/// Builds the report, with the worst findings first.
fn sorted(mut findings: Vec<Finding>, record: &Record) -> Report {
    sort_by_key(&mut findings, |finding| finding.severity);
    let format = record.format();
    Report { findings, format }
}

/// Checks idem's tables other than those of claims, and runs the checks of each feature whose tables can be read.
///
/// `has_table` says whether the table of claims exists. `outbox` says why the outbox is needed, if it is.
async fn examine_features<DB: Backend>(
    conn: &mut DB::Connection,
    pool: &Pool<DB>,
    windows: &Windows,
    has_table: bool,
    outbox: Option<Purpose>,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    // Check the outbox also if the caller did not ask for it, but it is in use.
    #[cfg(feature = "outbox")]
    let outbox = match outbox {
        Some(purpose) => Some(purpose),
        None => outbox::checks::purpose::<DB>(conn).await?,
    };
    let tables = side_tables::examine::<DB>(conn, outbox, findings).await?;
    #[cfg(feature = "outbox")]
    outbox::checks::examine::<DB>(conn, &tables, outbox, findings).await?;
    let readable = tables.readable;
    #[cfg(feature = "outbox")]
    if readable.contains(&INBOX_TABLE.name) {
        let groups = crate::features::inbox::checks::late_groups::<DB>(conn).await?;
        if !groups.is_empty() {
            // If the reports cannot be read, no rate explains a backlog.
            let replicas = crate::features::replicas::Replicas::read_reports::<DB>(conn).await;
            let replicas = replicas.unwrap_or_default();
            let judge = |group| crate::features::inbox::checks::judge(group, replicas.paces_group(group));
            findings.extend(groups.iter().filter_map(judge));
        }
    }

    // The checks of dead letters and effects read the claims too, so skip them if the claims cannot be read. Another
    // finding then says why.
    let claims = "SELECT consumer, message_id, version, result FROM processed_messages WHERE 1 = 0";
    let mut has_effects = effects::checks::are_declared();
    if !readable.is_empty() && has_table && DB::run(conn, claims).await.is_ok() {
        if readable.contains(&LETTERS.name) && readable.contains(&LEASES.name) {
            dead_letters::checks::examine::<DB>(conn, windows, findings).await?;
        }
        if readable.contains(&EFFECTS.name) {
            has_effects |= effects::checks::examine::<DB>(conn, findings).await?;
        }
    }

    // A lost commit could make an effect act twice, so findings about durability weigh more with effects.
    if has_effects {
        effects::checks::require_durability(findings);
    }

    // Keys of effects and ids of events must differ between tenants. Note which schema or database this pool uses, so
    // that `stores::shared` below can report a collision.
    if effects::checks::are_declared() || outbox.is_some() {
        stores::prepared::<DB>(conn, &Route::for_pool(pool)).await?;
    }

    // Report what keeps handlers with `coalesce` from sharing transactions.
    findings.extend(groups::examine(conn, pool).await?);
    for shared in stores::shared() {
        findings.push(Finding::error("tenants", shared.what(), StoreCollision::REMEDY));
    }
    Ok(())
}

/// Runs only the check `pooler`, for a consumer's loop. Returns a finding if prepared statements do not survive a
/// connection pooler, or if the check could not run.
#[doc(hidden)]
pub async fn unsafe_pooler<DB: Backend>(pool: &Pool<DB>) -> Option<Finding> {
    let finding = DB::find_pooler(pool).await.map(|pooler| pooler.finding);
    finding.filter(|finding| finding.severity != Severity::Note)
}

/// For the command line: fails if a claims table exists more than once.
#[doc(hidden)]
pub async fn check_search_path<DB: Backend>(pool: &Pool<DB>) -> Result<(), Error> {
    search_path::check(&mut ConnectionGuard::acquire(pool).await?, Step::Doctor).await
}

/// For the command line: fails if a newer release has migrated the tables.
#[doc(hidden)]
pub async fn check_format<DB: Backend>(pool: &Pool<DB>) -> Result<(), Error> {
    format::check(pool, Step::Doctor).await
}

/// For the command line: returns the findings about the server, and about the table's columns and indexes, that
/// `migrate` neither fixes nor refuses.
#[doc(hidden)]
pub async fn left_by_migrate<DB: Backend>(pool: &Pool<DB>) -> Result<Vec<Finding>, Error> {
    let mut findings: Vec<Finding> = Vec::new();
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let examined = guard.run(|conn| async {
        findings.extend(engines::find::<DB>(conn).await?);
        DB::examine_claims(conn, &mut findings).await?;
        DB::examine_times(conn).await
    });
    let times = examined.await.map_err(Error::database(Step::Doctor))?;
    findings.extend(times);
    findings.retain(|finding| ["server", "citus", "two-phase", "columns", "index"].contains(&finding.check));
    Ok(findings)
}

/// Turns the notes about claims that are never pruned into warnings, once the table has a million claims.
async fn weigh_growth<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, findings: &mut [Finding]) {
    const MILLIONTH: &str = "SELECT 1 FROM processed_messages LIMIT 1 OFFSET 999999";
    if !findings.iter().any(|finding| finding.check == "growth") {
        return;
    }
    // Ignore a failure of this query. If the table of claims cannot be read, another check reports why.
    let millionth = autonomous::run(guard, MILLIONTH).await;
    if millionth.is_ok_and(|result| !result.rows.is_empty()) {
        for finding in findings.iter_mut().filter(|finding| finding.check == "growth") {
            finding.severity = Severity::Warning;
        }
    }
}

/// Finds claims that a pruner should have removed, and those that no pruner ever will. Also reports handlers that may
/// have been renamed. `recorded` lists the consumers that have stored declarations.
async fn age<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    windows: &Windows,
    recorded: &[String],
    findings: &mut Vec<Finding>,
) {
    // Report only claims that the pruner should have deleted long ago: those older than their retention period plus
    // 10%, plus one day.
    let mut late = Bounds::new(windows);
    late.stretch(|window| window * 1.1 + 24.0 * 60.0 * 60.0);
    let run::PruneBacklog { consumers, due } = match run::due(guard, &late).await {
        Ok(found) => found,
        Err(error) => {
            return findings.push(Finding::warning(
                "prune-lag",
                format!("the expired claims cannot be counted: {error}"),
                "investigate the error, then run `idem status`",
            ));
        }
    };

    // When guessing whether a handler was renamed, ignore other programs' consumers that have stored declarations. The
    // check at startup already detects a rename of those.
    let unrecorded: Vec<String> = consumers
        .iter()
        .filter(|consumer| !recorded.contains(consumer) || handlers().any(|handler| handler.consumer == *consumer))
        .cloned()
        .collect();
    program::renamed(handlers(), &unrecorded, windows, findings);

    for consumer in windows.without_window(&consumers) {
        // Skip this program's own consumers, because `program::examine` has already reported their missing retention
        // period.
        if handlers().any(|handler| handler.consumer == consumer) {
            continue;
        }
        findings.push(Finding::note(
            "growth",
            format!(
                "the claims of the consumer `{consumer}` have no window for retention, so they are kept forever and \
                 the table keeps growing"
            ),
            "set `retain` and `redelivery` on its handler, or give the pruner a window for the consumer; to keep the \
             claims, set `retain = \"forever\"`",
        ));
    }

    for due in due {
        let retain = windows.retain_of(&due.consumer).unwrap_or(Retain::Forever);
        let claims = counted(due.claims, "claim");
        let consumer = &due.consumer;
        let oldest = due.oldest.as_deref().unwrap_or("unknown");
        findings.push(Finding::warning(
            "prune-lag",
            format!("{claims} of the consumer `{consumer}` should have been removed over a day ago (window {retain}, oldest {oldest})"),
            "run an `idem::Pruner` in one of your programs, or `idem prune`; if one is running, check its errors",
        ));
    }
}
