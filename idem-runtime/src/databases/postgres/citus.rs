//! Checks where the library's tables are in a Citus cluster, and makes their transactions commit in two phases.
//!
//! Citus does not count a write to a plain table when it chooses how to commit. If a handler writes to one shard, that
//! worker commits first and the coordinator afterwards, so a crash in between keeps the writes without their claim.
//! A write to a table that Citus manages on the coordinator does count, even if it changes no row. `citus.sql` therefore
//! adds a trigger that deletes from such a table, which stays empty. The claims themselves cannot be managed by Citus,
//! whose planner refuses some of the library's statements.

use sqlx::PgConnection;

use crate::databases::postgres::query::{rows, scalar};
use crate::util::finding::{Finding, MIGRATE};

const IS_INSTALLED: &str = "SELECT to_regclass('pg_catalog.pg_dist_partition') IS NOT NULL";

/// Selects each table's name, and what is wrong with its placement, if anything. A table with neither `message_id` nor
/// `key_hash` is another program's `outbox`, and is ignored.
const PLACES: &str = "SELECT name, CASE \
      WHEN to_regclass(name) IS NULL THEN CASE WHEN groupid <> 0 AND name = 'processed_messages' THEN 'new on a worker' END \
      WHEN NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = to_regclass(name) AND attname IN ('message_id', 'key_hash')) THEN NULL \
      WHEN EXISTS (SELECT FROM pg_dist_shard AS shard WHERE logicalrelid = to_regclass(name) AND NOT EXISTS (\
        SELECT FROM pg_dist_placement WHERE shardid = shard.shardid AND groupid = node.groupid)) THEN 'distributed' \
      WHEN EXISTS (SELECT FROM pg_dist_partition WHERE logicalrelid = to_regclass(name)) THEN NULL \
      WHEN groupid <> 0 THEN 'on a worker' \
      WHEN EXISTS (SELECT FROM pg_dist_node WHERE groupid <> 0) AND NOT EXISTS (\
        SELECT FROM pg_trigger WHERE tgrelid = to_regclass(name) AND tgname = 'idem_two_phase' AND tgenabled IN ('O', 'A')) THEN 'one phase' \
    END FROM pg_dist_local_group AS node, unnest(ARRAY['processed_messages', 'processed_messages_by_day', 'outbox']) AS name";

/// Reports the library's tables that are misplaced in the cluster, or lack the trigger. Finds nothing without Citus.
pub(super) async fn examine(conn: &mut PgConnection) -> sqlx::Result<Vec<Finding>> {
    if !scalar::<bool>(conn, IS_INSTALLED, &[]).await? {
        return Ok(Vec::new());
    }
    let places: Vec<(String, Option<String>)> = rows(conn, PLACES, &[]).await?;
    let findings = places
        .iter()
        .filter_map(|(name, place)| Some(finding(name, place.as_deref()?)));
    Ok(findings.collect())
}

/// Whether a table lacks the trigger of `citus.sql`.
pub(super) async fn commits_in_one_phase(conn: &mut PgConnection) -> sqlx::Result<bool> {
    Ok(examine(conn).await?.iter().any(|finding| finding.check == "two-phase"))
}

/// Builds the doctor's finding for the table `name` on a Citus cluster. `place` says what is wrong with it: it is
/// distributed, it is or would be on a worker node, or it lacks the trigger for two-phase commits.
fn finding(name: &str, place: &str) -> Finding {
    match place {
        "distributed" => Finding::distributed(name),
        "new on a worker" => Finding::error(
            "citus",
            "the server is a worker node of Citus: it would get claims of its own, and a message that reaches two nodes would be applied twice",
            "connect to the coordinator",
        )
        .forbidding_upgrade(),
        "on a worker" => Finding::warning(
            "citus",
            format!("the server is a worker node of Citus, and has its own `{name}`: other nodes do not see its rows, and writes to their shards do not commit atomically with them"),
            "stop the consumers, move the library's tables to the coordinator, and connect to it",
        ),
        _ => Finding::error(
            "two-phase",
            format!("`{name}` lacks the trigger `idem_two_phase`, so Citus commits a write to a shard before it \
                commits this table. If a crash comes in between, a message is applied twice or its events are lost"),
            format!("{MIGRATE} as the table's owner, while all nodes are up; or run `idem::sql::POSTGRES_CITUS`, which \
                shows the error if the trigger cannot be created"),
        ),
    }
}
