//! Finds the *hazards* of sharing a transaction under `coalesce` on PostgreSQL: state that belongs to a whole
//! transaction, such as `now()` or a temporary table, and that the deliveries in it would therefore share.
//!
//! A transaction's locks say which tables its bodies have used, also through triggers and views. So only the handlers
//! that use a table with a hazard stop sharing transactions.
//!
//! The server does not list custom settings such as `app.tenant`. Their names are found in the texts that use them:
//! functions, policies, defaults, views, and the session's prepared statements.

use std::sync::LazyLock;
use std::time::Duration;

use sqlx::{PgConnection, Postgres};

use crate::backend::group::{Hazard, Kind, Objection, Survey};
use crate::backend::options::GroupOptions;
use crate::backend::query::Query as _;
use crate::backend::transactions::groups::Groups as _;
use crate::databases::postgres::query::desynced;
use crate::databases::postgres::tx_state::GroupState;

const TEMPORARY: Kind = Kind {
    name: "temporary",
    what: "`coalesce` has no effect for deliveries that use a temporary table, because in a shared transaction they \
        would see each other's rows. This affects",
    remedy: "drop the table at the end of the body, or use a `WITH` query",
};

const SHARED: Kind = Kind {
    name: "shared",
    what: "with `coalesce`, triggers see the same `now()` for all deliveries in a shared transaction, and identical \
        notifications from them are sent only once. This affects",
    remedy: "if that matters, use `clock_timestamp()`, and give each notification its own payload",
};

const DEADLOCKS: Kind = Kind {
    name: "deadlocks",
    what: "with `coalesce`, a shared transaction may hold its locks for so long that the server aborts another \
        client's transaction to resolve a deadlock. The relevant setting is",
    remedy: "keep `set_turn_limit` below a fifth of the server's setting",
};

/// The built-in settings that can change what a body computes or commits.
const SETTINGS: &str = "transaction_isolation transaction_read_only synchronous_commit session_replication_role \
    row_security lock_timeout statement_timeout application_name TimeZone DateStyle IntervalStyle extra_float_digits \
    bytea_output lc_monetary lc_numeric lc_time default_text_search_config";

/// The settings that the check after each body does not reset itself. If it finds one of them changed, a further
/// statement restores them for the whole session.
const SEALED: [&str; 2] = ["role", "search_path"];

/// Selects the name and value of each setting in $1, and a flag. The flag is true if the setting could select a tenant,
/// and differs from the value that RESET would give. `OFFSET 0`, here and below, makes the planner evaluate a subquery
/// before the conditions around it.
const VALUES: &str = "SELECT name, value, CASE WHEN value <> '' AND (name LIKE '%.%' OR name = ANY ($2)) \
      THEN set_config(name, NULL, true) <> set_config(name, value, true) ELSE false END \
    FROM (SELECT name, coalesce(current_setting(name, true), '') AS value FROM unnest($1) AS name OFFSET 0) AS now";

/// Objects with a lower id are built in.
const FIRST_OWN_OID: u32 = 16384;

/// Selects the custom settings that the database's own functions mention.
static SETTINGS_OF_FUNCTIONS: LazyLock<String> = LazyLock::new(|| {
    settings_in(&format!(
        "SELECT CASE prosrc WHEN '' THEN pg_get_functiondef(oid) ELSE prosrc END FROM pg_proc \
         WHERE oid >= {FIRST_OWN_OID} AND pronamespace <> 'pg_catalog'::regnamespace"
    ))
});

/// Selects the hazards of the tables that this transaction has locked, and any custom settings that were not known yet.
static AFTER_TURNS: LazyLock<String> = LazyLock::new(|| {
    let hazards = hazards_of(&format!(
        "SELECT relation, mode = 'RowExclusiveLock' FROM pg_locks WHERE pid = pg_backend_pid() AND relation >= {FIRST_OWN_OID}"
    ));
    let settings = settings_in(&format!(
        "SELECT concat(pg_get_expr(polqual, polrelid), pg_get_expr(polwithcheck, polrelid)) FROM pg_policy WHERE polrelid = {USED} \
         UNION ALL SELECT expression FROM defaults \
         UNION ALL SELECT pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_class = {USED} \
         UNION ALL SELECT statement FROM pg_prepared_statements WHERE NOT from_sql AND statement NOT LIKE '%''idem.%'"
    ));
    format!("{hazards} UNION ALL SELECT 'setting', name FROM ({settings}) AS settings")
});

const USED: &str = "ANY (ARRAY(SELECT id FROM used))";
const WRITTEN: &str = "ANY (ARRAY(SELECT id FROM used WHERE is_written))";

/// A query for the kind and the subject of each hazard. `tables` selects ids, each with whether the table is written.
fn hazards_of(tables: &str) -> String {
    const ID: &str = "'txid_current|pg_current_xact_id|[[:<:]]xmin[[:>:]]'";
    const TIME: &str = "'[[:<:]](now *[(]|(current_|transaction_|local)timestamp)'";
    format!(
        "WITH used (id, is_written) AS ({tables}), \
           defaults AS (SELECT adrelid, adnum, pg_get_expr(adbin, adrelid) AS expression FROM pg_attrdef WHERE adrelid = {WRITTEN} OFFSET 0) \
         SELECT 'temporary', relname::text FROM pg_class WHERE oid = {USED} AND relpersistence = 't' AND relkind = 'r' \
         UNION ALL SELECT 'deferred', tgrelid::regclass::text FROM pg_trigger WHERE tgrelid = {WRITTEN} AND tgdeferrable \
         UNION ALL SELECT (SELECT CASE \
             WHEN proname = 'versioning' OR prosrc ~* {ID} OR prosrc ~* {TIME} AND prosrc ~* 'insert[[:space:]]+into' THEN 'history' \
             WHEN prosrc ~* {TIME} OR prosrc ~* 'notify' THEN 'shared' ELSE '' END FROM pg_proc WHERE oid = tgfoid), \
           concat(tgname, ' on ', tgrelid::regclass) FROM pg_trigger WHERE tgrelid = {WRITTEN} AND NOT tgisinternal \
         UNION ALL SELECT 'history', adrelid::regclass::text FROM defaults WHERE expression ~* {ID} OR expression ~* {TIME} \
           AND EXISTS (SELECT FROM pg_index WHERE indrelid = adrelid AND (indisunique OR indisexclusion) AND adnum = ANY (indkey))"
    )
}

/// A query for the custom settings that the selected texts name, other than $1 and those that a user cannot change.
fn settings_in(texts: &str) -> String {
    const NAME: &str = "'(?:(?:current_setting|set_config)[[:space:]]*[(][[:space:]]*''+|set local \"?)([a-z_][a-z0-9_]*(?:[.][a-z_][a-z0-9_]*)+)'";
    format!(
        "SELECT DISTINCT found[1] AS name FROM ({texts} OFFSET 0) AS texts (source), regexp_matches(lower(source), {NAME}, 'g') AS found \
         WHERE CASE WHEN found[1] <> ALL ($1) AND found[1] NOT LIKE 'idem.%' \
           THEN found[1] NOT IN (SELECT name FROM pg_settings WHERE context <> 'user') END"
    )
}

/// Returns the kind of hazard with this name, if that kind makes it unsafe to share a transaction.
fn obstacle(name: &str) -> Option<Kind> {
    [Kind::DEFERRED, Kind::HISTORY, TEMPORARY]
        .into_iter()
        .find(|kind| kind.name == name)
}

/// Checks the session before the first body of a shared transaction runs, and records the settings to restore after
/// each body. Its queries select no nonce to prove that the results are their own, because the claim has just proved
/// that no earlier result is left on the connection.
///
/// Returns an objection if the session makes it unsafe to share a transaction.
pub(crate) async fn before_turns(
    conn: &mut PgConnection,
    group: &mut GroupState,
    survey: &Survey,
) -> sqlx::Result<Option<Objection>> {
    // List the settings that a body may change: a fixed list, and those that the database's functions use. Searching
    // the catalog for the latter is slow, so `survey` caches them.
    let mut names: Vec<String> = SETTINGS.split(' ').chain(SEALED).map(str::to_owned).collect();
    if survey.is_due() {
        let select = sqlx::query_scalar(SETTINGS_OF_FUNCTIONS.as_str()).persistent(false);
        let found: Vec<String> = select.bind(&names).fetch_all(&mut *conn).await?;
        survey.settings().extend(found);
        survey.finish();
    }
    names.extend(survey.settings().iter().cloned());
    let select = sqlx::query_as(VALUES).persistent(group.options.persistent);
    let settings: Vec<(String, String, bool)> = select.bind(names).bind(SEALED).fetch_all(conn).await?;
    for (name, value, may_select_tenant) in settings {
        // With one snapshot for the whole transaction, later bodies would not see what others have committed since.
        if name == "transaction_isolation" && Postgres::keeps_snapshot(&value) {
            return Ok(Some(Objection::Hazard(Kind::ISOLATION.hazard(value))));
        }

        // The session has changed a setting that could select a tenant, so deliveries of different tenants might end up
        // in one transaction.
        if may_select_tenant && !group.options.has_tenant {
            return Ok(Some(Objection::Hazard(Kind::SESSION.hazard(name))));
        }

        // The settings in `SEALED` are restored by the check before COMMIT instead.
        if !SEALED.contains(&name.as_str()) {
            group.settings.push(name);
            group.values.push(value);
        }
    }
    Ok(None)
}

/// Checks the tables and settings that the bodies of a shared transaction used. Its query selects no nonce to prove
/// that the result is its own: if the transaction is to commit, the check after the last body has just proved that no
/// earlier result is left on the connection.
pub(crate) async fn after_turns(
    conn: &mut PgConnection,
    group: &GroupState,
    survey: &Survey,
) -> sqlx::Result<Option<Objection>> {
    let select = sqlx::query_as(AFTER_TURNS.as_str()).persistent(group.options.persistent);
    let found: Vec<(String, String)> = select.bind(&group.settings).fetch_all(conn).await?;
    let mut objection = None;
    for (name, subject) in found {
        if let Some(kind) = obstacle(&name) {
            return Ok(Some(Objection::Hazard(kind.hazard(subject))));
        }
        if name == "setting" {
            survey.settings().insert(subject);
            objection = Some(Objection::NeedsChecks);
        }
    }
    Ok(objection)
}

/// Returns the default isolation level and the hazards, for the doctor. It looks at all tables on the `search_path`,
/// since the doctor cannot know which of them a body uses.
pub(crate) async fn examine(conn: &mut PgConnection, turn_limit: Duration) -> sqlx::Result<(String, Vec<Hazard>)> {
    const TABLES: &str = "SELECT oid, true FROM pg_class WHERE relkind IN ('r', 'p', 'v') \
        AND relnamespace IN (SELECT oid FROM pg_namespace WHERE nspname = ANY (current_schemas(false)))";
    const SERVER: &str = "SELECT current_setting('default_transaction_isolation'), setting::int8 FROM pg_settings WHERE name = 'deadlock_timeout'";
    let mut hazards = Vec::new();

    // Report the hazards that forbid sharing a transaction (`obstacle`), and triggers whose behaviour it changes.
    for row in Postgres::query(conn, hazards_of(TABLES)).await?.rows {
        let name = row.text(0)?;
        if let Some(kind) = obstacle(&name) {
            hazards.push(kind.hazard(row.text(1)?));
        } else if name == SHARED.name {
            hazards.push(SHARED.hazard(row.text(1)?));
        }
    }
    let server = Postgres::query(conn, SERVER.to_owned())
        .await?
        .rows
        .pop()
        .ok_or_else(desynced)?;
    // Warn if a shared transaction may still be waiting for a lock when `deadlock_timeout` has passed. Another client
    // that waits for its locks checks for a deadlock once, at that time, and the server may then abort that client.
    if turn_limit * (GroupOptions::LIMITS_PER_GROUP + 1) >= Duration::from_millis(server.count(1)?.into()) {
        hazards.push(DEADLOCKS.hazard("deadlock_timeout"));
    }
    Ok((server.text(0)?, hazards))
}
