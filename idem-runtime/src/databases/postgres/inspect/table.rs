//! Checks a claims table in PostgreSQL's catalogue: its key, columns and rights, and what depends on it.

use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Row as _};

use crate::databases::postgres::partitions::past::CONSUMERS;
use crate::databases::postgres::query::{fetch, rows, scalars, text};
use crate::operating::retention::index;
use crate::util::finding::table::each;
use crate::util::finding::{Finding, MIGRATE};
use crate::util::sort::sort_by;

/// What the catalogue says about a table: its key, columns, index and rights.
///
/// It leaves out what maintenance adds for a while: a copy of the primary key, as `REINDEX CONCURRENTLY` builds one, and the
/// trigger of `pg_repack`.
const TABLE: &str = "WITH other_unique AS (\
       SELECT indexrelid FROM pg_index AS other WHERE indrelid = $1::regclass AND indisunique AND NOT EXISTS (\
         SELECT FROM pg_index AS own WHERE own.indrelid = other.indrelid AND own.indisprimary AND own.indimmediate = other.indimmediate \
           AND own.indkey::text = other.indkey::text AND own.indclass = other.indclass AND own.indcollation = other.indcollation)) \
     SELECT \
       (SELECT array_agg(attname::text ORDER BY place) FROM pg_index, unnest(indkey::int2[]) WITH ORDINALITY AS part (number, place) \
          JOIN pg_attribute ON attrelid = $1::regclass AND attnum = number WHERE indrelid = $1::regclass AND indisprimary), \
       (SELECT array_agg(attname::text || ' ' || typname || coalesce(' ' || collname, '')) FROM pg_attribute \
          JOIN pg_type ON pg_type.oid = atttypid LEFT JOIN pg_collation ON pg_collation.oid = attcollation \
          WHERE attrelid = $1::regclass AND attname IN ('consumer', 'message_id') \
            AND (NOT (typname = 'text' OR typname = 'varchar' AND atttypmod < 0) OR NOT coalesce(collisdeterministic, true))), \
       EXISTS (SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0] \
          WHERE indrelid = $1::regclass AND attname = 'processed_at'), \
       relpersistence::text, relrowsecurity, \
       (SELECT string_agg(quote_ident(tgname), ', ') FROM pg_trigger WHERE tgrelid = $1::regclass AND NOT tgisinternal AND tgenabled <> 'D' AND tgname NOT IN ('idem_two_phase', 'repack_trigger') AND NOT (tgtype & 3 = 3 AND tgtype & 20 <> 0)), \
       (SELECT array_agg(wanted) FROM unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) AS wanted \
          WHERE NOT has_table_privilege($1::regclass, wanted)), \
       (SELECT string_agg(indexrelid::regclass::text, ', ') FROM other_unique), \
       (SELECT typname::text FROM pg_attribute JOIN pg_type ON pg_type.oid = atttypid \
          WHERE attrelid = $1::regclass AND attname = 'processed_at'), \
       EXISTS (SELECT FROM pg_index WHERE indrelid = $1::regclass AND indisprimary AND NOT indimmediate), \
       (SELECT string_agg(attname || ' ' || format_type(atttypid, atttypmod) || CASE WHEN attnotnull THEN ' NOT NULL' ELSE '' END, ', ' ORDER BY attnum) \
          FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped AND CASE attname \
            WHEN 'version' THEN atttypid <> 'int8'::regtype OR attnotnull \
            WHEN 'fingerprint' THEN atttypid <> 'bytea'::regtype OR attnotnull \
            WHEN 'result' THEN NOT (atttypid = 'text'::regtype OR atttypid = 'varchar'::regtype AND atttypmod < 0) OR attnotnull \
            WHEN 'consumer' THEN false WHEN 'message_id' THEN false WHEN 'processed_at' THEN false \
            ELSE CASE WHEN attname = 'day' AND $1 = 'processed_messages_by_day' THEN atttypid <> 'date'::regtype \
              ELSE attnotnull AND NOT atthasdef AND attidentity = '' END END), \
       (SELECT string_agg(quote_ident(rulename), ', ') FROM pg_rewrite WHERE ev_class = $1::regclass AND rulename <> '_RETURN' AND ev_enabled <> 'D'), \
       (SELECT string_agg(quote_ident(tgname), ', ') FROM pg_trigger WHERE tgrelid = $1::regclass AND NOT tgisinternal AND tgenabled <> 'D' AND tgtype & 3 = 3 AND tgtype & 20 <> 0), \
       row_security_active($1::regclass), \
       EXISTS (SELECT FROM pg_attrdef JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum WHERE adrelid = $1::regclass AND attname = 'processed_at' \
          AND pg_get_expr(adbin, adrelid) IN ('now()', 'CURRENT_TIMESTAMP', 'transaction_timestamp()')), \
       relkind IN ('r', 'p'), quote_ident(current_user), \
       (SELECT quote_ident(conname) FROM pg_constraint WHERE conrelid = $1::regclass AND contype = 'p'), \
       (SELECT string_agg('`' || coalesce('ALTER TABLE ' || $1 || ' DROP CONSTRAINT ' || quote_ident(conname), 'DROP INDEX ' || indexrelid::regclass) || '`', ' and ') \
          FROM other_unique LEFT JOIN pg_constraint ON conindid = indexrelid AND contype = 'u') \
     FROM pg_class WHERE oid = $1::regclass";

/// Checks one table of claims, whose primary key should have the columns `key`.
pub(super) async fn table(
    conn: &mut PgConnection,
    name: &str,
    key: &[&str],
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    let row = fetch(conn, TABLE, &[text(name)]).await?.pop();
    let row = row.ok_or(sqlx::Error::RowNotFound)?;

    // Column 15 says whether this is a real table, and not a view.
    if !row.try_get::<bool, _>(15)? {
        findings.push(Finding::view(name));
        return Ok(());
    }
    primary_key(&row, name, key, findings)?;
    columns(&row, name, findings)?;

    // Column 2 says whether `processed_at` has an index, which the pruner needs.
    if name == "processed_messages" && !row.try_get::<bool, _>(2)? {
        let index = index::OF_CLAIMS.on_postgres(conn).await?.chosen;
        let remedy = format!(
            "{MIGRATE}; or, without blocking consumers, `CREATE INDEX CONCURRENTLY {index} ON processed_messages \
             USING brin (processed_at)`"
        );
        findings.push(Finding::no_index("`processed_at`", remedy));
    }

    // Column 3 is `relpersistence`, where `u` means unlogged.
    if row.try_get::<String, _>(3)? == "u" {
        findings.push(Finding::error(
            "durability",
            format!("`{name}` is unlogged: a server crash empties it, and every redelivered message runs again"),
            format!("`ALTER TABLE {name} SET LOGGED`"),
        ));
    }
    who_may_write(&row, name, findings)
}

/// Checks that the table's primary key has exactly the columns `key`, in any order, and is not deferrable. `row` is the
/// result of [`TABLE`].
fn primary_key(row: &PgRow, name: &str, key: &[&str], findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let mut primary: Vec<String> = row.try_get::<Option<_>, _>(0)?.unwrap_or_default();
    let shown = primary.join(", ");
    sort_by(&mut primary, Ord::cmp);
    let mut wanted = key.to_vec();
    sort_by(&mut wanted, Ord::cmp);

    // Build the remedy, which first drops the current primary key if there is one.
    let constraint: Option<String> = row.try_get(17)?;
    let drop = constraint.map(|constraint| format!("DROP CONSTRAINT {constraint}, "));
    let replace_key = format!(
        "`ALTER TABLE {name} {}ADD PRIMARY KEY ({})`",
        drop.unwrap_or_default(),
        key.join(", ")
    );
    if primary != wanted {
        findings.push(Finding::error(
            "primary-key",
            format!("the primary key of `{name}` is ({shown}), not ({}): with fewer columns, messages are merged; with more, such as a time of arrival, redeliveries are not recognised", key.join(", ")),
            format!("{replace_key}, for which no two claims may have the same key: keep the oldest"),
        ));
    }

    // Column 9 says whether the primary key is deferrable.
    if row.try_get(9)? {
        findings.push(Finding::error(
            "primary-key",
            format!(
                "the primary key of `{name}` is deferrable, so nothing can be claimed with it: every delivery fails"
            ),
            replace_key,
        ));
    }
    Ok(())
}

/// Checks the table's columns and unique indexes. `row` is the result of [`TABLE`].
fn columns(row: &PgRow, name: &str, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    // Columns that have the wrong type, or that a claim's INSERT cannot leave out.
    if let Some(columns) = row.try_get::<Option<String>, _>(10)? {
        findings.push(Finding::other_columns(name, &columns, alter_columns(name, &columns)));
    }

    // Whether the default of `processed_at` is the start of the transaction.
    if row.try_get(14)? {
        findings.push(Finding::warning(
            "columns",
            format!("the default of `processed_at` in `{name}` is the start of the transaction. If another program, or \
                an older version of this one, inserts claims in a long transaction, they are pruned too early"),
            format!("{MIGRATE} as the table's owner; or `ALTER TABLE {name} ALTER COLUMN processed_at SET DEFAULT clock_timestamp()`"),
        ));
    }

    // Key columns whose type or collation may make different keys equal. Each entry starts with the column's name.
    let columns: Vec<String> = row.try_get::<Option<_>, _>(1)?.unwrap_or_default();
    if !columns.is_empty() {
        let alter = |column: &String| {
            let (column, kind) = column.split_once(' ').unwrap_or((column, ""));
            let text = as_text(column, kind);
            format!("`ALTER TABLE {name} ALTER COLUMN {column} TYPE text COLLATE \"C\" USING {text}`")
        };
        let statements: Vec<String> = columns.iter().map(alter).collect();
        findings.push(Finding::error(
            "columns",
            format!(
                "keys of `{name}` do not compare byte by byte: {}; different messages may count as one",
                columns.join(", ")
            ),
            statements.join(" and "),
        ));
    }

    // Unique indexes besides the primary key. Column 18 has the statements that drop them.
    if let Some(indexes) = row.try_get::<Option<String>, _>(7)? {
        findings.push(Finding::unique(&indexes, row.try_get::<String, _>(18)?));
    }

    // The type of `processed_at`.
    let kind: Option<String> = row.try_get(8)?;
    if let Some(kind) = kind.filter(|kind| kind != "timestamptz") {
        // The remedy names the time zone because sqlx's sessions are in UTC, and the operator's session may not be.
        let using = match kind.as_str() {
            "timestamp" => "processed_at AT TIME ZONE 'UTC'",
            _ => "processed_at::timestamptz",
        };
        let alter = format!("`ALTER TABLE {name} ALTER processed_at TYPE timestamptz USING {using}`");
        findings.push(Finding::processed_at(&kind, "timestamptz", alter));
    }
    Ok(())
}

/// Checks row-level security, rules, triggers and rights. `row` is the result of [`TABLE`].
fn who_may_write(row: &PgRow, name: &str, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    // Column 13 says whether row-level security applies to this user, and column 4 whether it is on at all.
    if row.try_get(13)? {
        findings.push(Finding::error(
            "row-security",
            format!("row-level security is on for `{name}`, also for this user: a claim that a policy hides still makes its message a duplicate, but its fingerprint is not compared, its value is not found, and it is never pruned"),
            format!("`ALTER TABLE {name} DISABLE ROW LEVEL SECURITY`; or `ALTER ROLE … BYPASSRLS`"),
        ));
    } else if row.try_get(4)? {
        findings.push(Finding::warning(
            "row-security",
            format!(
                "row-level security is on for `{name}`, though not for this user. For other users, a claim that a \
                 policy hides still makes its message a duplicate. However, its fingerprint is not compared, its \
                 stored value is not found, and it is never pruned"
            ),
            format!("`ALTER TABLE {name} DISABLE ROW LEVEL SECURITY`"),
        ));
    }

    if let Some(rules) = row.try_get::<Option<String>, _>(11)? {
        findings.push(Finding::error(
            "triggers",
            format!("there are rules on `{name}` ({rules}), which make claims fail or divert them to where they are not found"),
            each(&rules, |rule| format!("DROP RULE {rule} ON {name}")),
        ));
    }

    // Column 12 lists the BEFORE triggers that can change or skip a claim, and column 5 all other triggers.
    let drop = |trigger: &str| format!("DROP TRIGGER {trigger} ON {name}");
    if let Some(triggers) = row.try_get::<Option<String>, _>(12)? {
        findings.push(Finding::triggers_before(name, &triggers, drop));
    }
    if let Some(triggers) = row.try_get::<Option<String>, _>(5)? {
        findings.push(Finding::triggers(name, &triggers, drop));
    }

    // Column 6 lists the rights that the user lacks.
    let rights: Vec<String> = row.try_get::<Option<_>, _>(6)?.unwrap_or_default();
    if !rights.is_empty() {
        let what = format!("the user lacks {} on `{name}`", rights.join(", "));
        let user: String = row.try_get(16)?;
        let remedy = format!("`GRANT {} ON {name} TO {user}`", rights.join(", "));
        // A missing SELECT or INSERT is an error, because every handler needs those. Only some features need UPDATE and
        // DELETE.
        let is_needed = rights.iter().any(|right| right == "SELECT" || right == "INSERT");
        findings.push(if is_needed {
            Finding::error("rights", what, remedy)
        } else {
            Finding::note(
                "rights",
                format!("{what}, which `replay`, `version` and the pruner need"),
                remedy,
            )
        });
    }
    Ok(())
}

/// An index that is not valid is left out while it may be under construction: a concurrent build holds this lock throughout, and
/// that of a partitioned table waits for its partitions' indexes to be attached.
const NEIGHBOURS: &str = "SELECT 'reference', conrelid::regclass::text, quote_ident(conname) FROM pg_constraint \
       WHERE contype = 'f' AND conparentid = 0 AND confrelid = 'processed_messages'::regclass \
     UNION ALL SELECT 'child', inhrelid::regclass::text, '' FROM pg_inherits JOIN pg_class ON pg_class.oid = inhparent \
       WHERE relkind = 'r' AND inhparent = 'processed_messages'::regclass \
     UNION ALL SELECT 'index', indexrelid::regclass::text, '' FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid \
       WHERE NOT indisvalid AND indrelid = 'processed_messages'::regclass AND relkind = 'i' AND NOT EXISTS (\
         SELECT FROM pg_locks WHERE relation = indrelid AND mode = 'ShareUpdateExclusiveLock') \
     ORDER BY 1, 2, 3";

/// Finds foreign keys to the claims, tables that inherit from them, and unfinished indexes.
pub(super) async fn neighbours(conn: &mut PgConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let found: Vec<(String, String, String)> = rows(conn, NEIGHBOURS, &[]).await?;
    for (kind, name, constraint) in found {
        findings.push(match kind.as_str() {
            "reference" => Finding::reference(
                &name,
                format!("`ALTER TABLE {name} DROP CONSTRAINT {constraint}`"),
            ),
            "child" => Finding::warning(
                "table",
                format!("the table `{name}` inherits from `processed_messages`: the pruner mistakes its rows for \
                    claims, and the primary key does not cover them"),
                format!("`ALTER TABLE {name} NO INHERIT processed_messages`"),
            ),
            _ => Finding::warning(
                "index",
                format!("the index `{name}` is not valid, because its build was interrupted: no query uses it"),
                format!(
                    "`REINDEX INDEX {name}`; or, without blocking consumers, `REINDEX INDEX CONCURRENTLY {name}`. If its \
                     name ends in ccnew or ccold, it is only a leftover copy, so drop it instead"
                ),
            ),
        });
    }
    Ok(())
}

/// Returns the expression for the text in a column of this type. A cast would turn bytes, which a move from MySQL leaves, into hex.
fn as_text(column: &str, kind: &str) -> String {
    if kind.starts_with("bytea") {
        format!("convert_from({column}, 'UTF8')")
    } else {
        format!("{column}::text")
    }
}

/// Finds claims that such a cast has turned into hex. No delivery recognizes them.
pub(super) async fn hex_claims(conn: &mut PgConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    // These statements have no backslash, because a log doubles it, and they would then find nothing.
    const IS_HEX: &str = "starts_with(consumer, chr(92) || 'x') AND consumer ~ '^.x([0-9a-f]{2})+$'";
    let select = format!("SELECT consumer FROM ({CONSUMERS}) AS consumers WHERE {IS_HEX} LIMIT 1");
    let Some(consumer) = scalars::<String>(conn, &select, &[]).await?.pop() else {
        return Ok(());
    };

    // Neither a key nor JSON can begin like that.
    let decoded = ["consumer", "message_id", "result"].map(|column| {
        format!("CASE WHEN starts_with({column}, chr(92) || 'x') THEN convert_from({column}::bytea, 'UTF8') ELSE {column} END")
    });
    findings.push(Finding::error(
        "hex-claims",
        format!(
            "claims of the consumer `{consumer}` were converted from bytes to hex, so their messages run again if they \
             are redelivered"
        ),
        format!(
            "`WITH hex AS (DELETE FROM processed_messages WHERE {IS_HEX} RETURNING *) \
             INSERT INTO processed_messages AS claim (consumer, message_id, result, processed_at, version, fingerprint) \
             SELECT {}, processed_at, version, fingerprint FROM hex ON CONFLICT (consumer, message_id) \
             DO UPDATE SET version = excluded.version WHERE claim.version < excluded.version`",
            decoded.join(", ")
        ),
    ));
    Ok(())
}

/// Returns the statement that corrects these columns, each given by its name, its type and perhaps `NOT NULL`.
/// Fingerprints of another type cannot be converted, so they are set to null. A claim without a fingerprint matches any
/// content.
fn alter_columns(table: &str, columns: &str) -> String {
    let alter = |column: &str| {
        let (name, kind) = column.split_once(' ').unwrap_or((column, ""));
        let right = match name {
            "version" => "bigint",
            "fingerprint" => "bytea",
            "result" => "text",
            "day" => return "ALTER day TYPE date USING day::date".to_owned(),
            _ => return format!("ALTER {name} DROP NOT NULL"),
        };
        let using = match name {
            "fingerprint" => "NULL".to_owned(),
            _ => format!("{}::{right}", as_text(name, kind)),
        };
        let to_type = format!(", ALTER {name} TYPE {right} USING {using}");
        let is_right = kind.trim_end_matches(" NOT NULL") == right;
        let to_type = if is_right { "" } else { &to_type };
        format!("ALTER {name} DROP NOT NULL{to_type}")
    };
    let alter: Vec<String> = columns.split(", ").map(alter).collect();
    format!("`ALTER TABLE {table} {}`", alter.join(", "))
}
