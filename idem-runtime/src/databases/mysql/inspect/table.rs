//! Checks the indexes of the table of claims, the foreign keys and triggers on it, and who may write to it.

use sqlx::{MySqlConnection, Row as _};

use crate::databases::mysql::primaries::check;
use crate::operating::doctor::side_tables::RIGHTS;
use crate::util::codes;
use crate::util::finding::table::each;
use crate::util::finding::{Finding, MIGRATE};

/// The remedy if another index has the name of the pruner's index. Statements refer to that index by name, so `migrate`
/// cannot choose another.
const NAME_IS_TAKEN: &str = "an index on other columns already has the name that this index needs. Run `ALTER TABLE \
    processed_messages RENAME INDEX processed_messages_processed_at TO processed_messages_other`, and then `idem \
    migrate`";

/// Checks that the primary key has both columns in full, that no other index is unique, and that the pruner's index
/// exists.
pub(super) async fn indexes(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let select = "SELECT CAST(index_name AS CHAR), CAST(column_name AS CHAR), CAST(sub_part AS SIGNED), CAST(non_unique AS SIGNED), CAST(seq_in_index AS SIGNED) \
        FROM information_schema.statistics WHERE table_schema = DATABASE() AND table_name = 'processed_messages' ORDER BY index_name, seq_in_index";
    let query = sqlx::query(select).persistent(false);
    let parts = query.fetch_all(conn).await?;
    let mut key = Vec::new();
    let mut unique = Vec::new();
    let mut has_index = false;
    let mut remedy = MIGRATE;
    for part in parts {
        let index: String = part.try_get(0)?;
        let column: String = part.try_get(1)?;
        let prefix: Option<i64> = part.try_get(2)?;
        let non_unique: i64 = part.try_get(3)?;

        // The pruner can use an index that has `processed_at` as its first or second column.
        has_index |= column == "processed_at" && part.try_get::<i64, _>(4)? <= 2;

        // If the pruner's index turns out to be missing although its name is in use, `migrate` cannot create it.
        if index.eq_ignore_ascii_case("processed_messages_processed_at") {
            remedy = NAME_IS_TAKEN;
        }

        // A key column of which only a prefix is indexed is listed with that length, so that it fails the test below.
        if index == "PRIMARY" {
            key.push(prefix.map_or_else(|| column.clone(), |bytes| format!("{column}({bytes})")));
        } else if non_unique == 0 && !unique.contains(&index) {
            unique.push(index);
        }
    }

    key.sort();
    if key != ["consumer", "message_id"] {
        findings.push(Finding::error(
            "primary-key",
            format!("the primary key is ({}), not (consumer, message_id): with fewer columns, or only a part of one, messages are merged; with more, such as a time of arrival, redeliveries are not recognised", key.join(", ")),
            format!(
                "`ALTER TABLE processed_messages {}ADD PRIMARY KEY (consumer, message_id)`, for which no two claims may have the same key: keep the oldest",
                if key.is_empty() { "" } else { "DROP PRIMARY KEY, " }
            ),
        ));
    }
    if !unique.is_empty() {
        let unique = unique.join(", ");
        let drop = |index: &str| format!("ALTER TABLE processed_messages DROP INDEX {index}");
        findings.push(Finding::unique(&unique, each(&unique, drop)));
    }
    if !has_index {
        findings.push(Finding::no_index("(consumer, processed_at)", remedy));
    }
    Ok(())
}

/// Finds foreign keys to the claims in every database that the user may see.
pub(super) async fn references(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let query = sqlx::query_as(
        "SELECT DISTINCT CAST(IF(table_schema = DATABASE(), table_name, CONCAT(table_schema, '.', table_name)) AS CHAR), CAST(constraint_name AS CHAR) \
         FROM information_schema.key_column_usage \
         WHERE referenced_table_schema = DATABASE() AND referenced_table_name = 'processed_messages' ORDER BY 1, 2",
    );
    let references: Vec<(String, String)> = query.persistent(false).fetch_all(conn).await?;
    for (table, constraint) in references {
        let drop = format!("`ALTER TABLE {table} DROP FOREIGN KEY {constraint}`");
        findings.push(Finding::reference(&table, drop));
    }
    Ok(())
}

/// Finds triggers, except those with which pt-online-schema-change keeps its copy of the table current. Whoever dropped those
/// would lose claims.
pub(super) async fn triggers(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    for (timing, is_before) in [("BEFORE", true), ("AFTER", false)] {
        let select = "SELECT CAST(GROUP_CONCAT(trigger_name SEPARATOR ', ') AS CHAR) FROM information_schema.triggers \
            WHERE event_object_schema = DATABASE() AND event_object_table = 'processed_messages' AND LEFT(trigger_name, 7) <> 'pt_osc_' \
            AND (action_timing = 'BEFORE' AND event_manipulation <> 'DELETE') = (? = 'BEFORE')";
        let query = sqlx::query_scalar(select).persistent(false).bind(timing);
        let triggers: Option<String> = query.fetch_one(&mut *conn).await?;
        let drop = |trigger: &str| format!("DROP TRIGGER {trigger}");
        if let Some(triggers) = triggers {
            findings.push(if is_before {
                Finding::triggers_before("processed_messages", &triggers, drop)
            } else {
                Finding::triggers("processed_messages", &triggers, drop)
            });
        }
    }
    Ok(())
}

/// Finds missing rights. EXPLAIN needs the same rights as the statement, however they were granted.
pub(super) async fn rights(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let mut missing = Vec::new();
    let statements = [
        "SELECT 1 FROM processed_messages WHERE 1 = 0",
        "EXPLAIN INSERT INTO processed_messages (consumer, message_id) VALUES ('', '')",
        "EXPLAIN UPDATE processed_messages SET version = 1 WHERE consumer = '' AND message_id = ''",
        "EXPLAIN DELETE FROM processed_messages WHERE consumer = '' AND message_id = ''",
    ];
    for (right, sql) in RIGHTS.into_iter().zip(statements) {
        let explained = sqlx::raw_sql(sql).execute(&mut *conn).await;
        if explained.is_err_and(|error| codes::is_denied(&error)) {
            missing.push(right);
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let select = "SELECT CAST(CONCAT(QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', 1)), '@', QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', -1))) AS CHAR)";
    let query = sqlx::query_scalar(select).persistent(false);
    let user: String = query.fetch_one(conn).await?;
    let missing = missing.join(", ");
    let what = format!("the user lacks {missing} on `processed_messages`");
    let remedy = format!("`GRANT {missing} ON processed_messages TO {user}`");
    findings.push(if missing == "DELETE" {
        Finding::note("rights", format!("{what}, which the pruner needs"), remedy)
    } else {
        Finding::error("rights", what, remedy)
    });
    Ok(())
}

/// Reports Group Replication with several primaries, under which a message can take effect twice.
pub(super) async fn primaries(conn: &mut MySqlConnection) -> sqlx::Result<Option<Finding>> {
    let Err(error) = check(conn).await else {
        return Ok(None);
    };
    match codes::unfit(&error) {
        Some(unfit) => Ok(Some(Finding::for_claim(unfit))),
        None => Err(error),
    }
}
