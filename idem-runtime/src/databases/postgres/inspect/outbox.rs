//! Finds settings of PostgreSQL under which the outbox's events leave out of order, or are lost.

use sqlx::{PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::util::finding::Finding;

/// Returns the doctor's findings about the outbox's table: a sequence that caches positions, and an unlogged table.
pub(super) async fn examine(conn: &mut PgConnection) -> sqlx::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    let cached = "SELECT seqrelid::regclass::text, seqcache FROM pg_catalog.pg_sequence \
        WHERE seqrelid = pg_get_serial_sequence('outbox', 'position')::regclass AND seqcache > 1";
    for row in Postgres::query(conn, cached.to_owned()).await?.rows {
        let sequence = row.text(0)?;
        let cache = row.number(1)?;
        findings.push(Finding::error(
            "outbox-order",
            format!(
                "each session caches {cache} of the outbox's positions, so events with the same ordering key are sent \
                 out of order"
            ),
            format!("`ALTER SEQUENCE {sequence} CACHE 1`"),
        ));
    }
    let unlogged = "SELECT 1 FROM pg_catalog.pg_class WHERE oid = 'outbox'::regclass AND relpersistence = 'u'";
    if !Postgres::query(conn, unlogged.to_owned()).await?.rows.is_empty() {
        findings.push(Finding::error(
            "durability",
            "`outbox` is unlogged: a server crash empties it, and the events that have not been sent are lost",
            "`ALTER TABLE outbox SET LOGGED`",
        ));
    }
    Ok(findings)
}
