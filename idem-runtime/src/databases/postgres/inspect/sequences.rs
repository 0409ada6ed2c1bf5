//! Finds sequences that are behind their tables. Logical replication leaves them so, because it only copies rows.

use sqlx::{PgConnection, Postgres};

use crate::backend::query::{Query as _, Row};
use crate::databases::postgres::query::BOUND;
use crate::databases::postgres::query::code;
use crate::util::finding::Finding;

/// Selects each of idem's tables that has a sequence and that this user may read: the table, its column, the sequence,
/// whether the user may read that, and the other columns. A sequence with larger steps is left out, because it belongs
/// to a setup in which several servers hand out ids.
const SEQUENCES: &str = "SELECT c.oid::regclass::text, quote_ident(a.attname), s.seqrelid::regclass::text, \
      has_sequence_privilege(s.seqrelid, 'SELECT')::int::int8, \
      (SELECT string_agg(quote_ident(attname), ', ') FROM pg_catalog.pg_attribute \
        WHERE attrelid = c.oid AND attnum > 0 AND attnum <> a.attnum AND NOT attisdropped AND attgenerated = '') \
    FROM pg_catalog.pg_sequence s \
      JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = s.seqrelid \
        AND d.deptype IN ('a', 'i') \
      JOIN pg_catalog.pg_class c ON c.oid = d.refobjid \
      JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = d.refobjsubid \
    WHERE s.seqincrement = 1 AND pg_table_is_visible(c.oid) AND has_table_privilege(c.oid, 'SELECT') \
      AND (c.relname IN ('idem_dead_letters', 'idem_effects_archive', 'idem_history', 'idem_inbox', 'idem_jobs', \
          'idem_outbox_sent', 'processed_messages_archive') \
        OR c.relname = 'outbox' AND a.attname = 'position') \
    ORDER BY 1";

struct Sequence {
    table: String,
    column: String,
    name: String,
    is_readable: bool,
    other_columns: String,
}

/// Adds a finding for each sequence that is behind, and a note if this user cannot check some.
pub(super) async fn examine(conn: &mut PgConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let mut sequences = Vec::new();
    for row in Postgres::query(conn, SEQUENCES.to_owned()).await?.rows {
        sequences.push(Sequence::read(&*row)?);
    }
    if are_all_ahead(conn, &sequences).await? {
        return Ok(());
    }

    let mut unchecked = Vec::new();
    for sequence in sequences {
        let Some(is_behind) = sequence.is_behind(conn).await? else {
            unchecked.push(sequence.name);
            continue;
        };
        if !is_behind {
            continue;
        }
        let Sequence {
            table, column, name, ..
        } = sequence;
        let name_as_text = name.replace('\'', "''");
        findings.push(Finding::error(
            "sequence",
            format!(
                "the sequence `{name}` is behind the rows of `{table}`, which can happen after logical replication. \
                 New rows will fail, or will be ordered before older ones"
            ),
            format!("`SELECT setval('{name_as_text}', max({column})) FROM {table}`"),
        ));
    }
    if !unchecked.is_empty() {
        findings.push(Finding::note(
            "unchecked-sequence",
            "this user cannot read the sequences, so the doctor could not check whether they are behind their tables. \
             That can happen after logical replication",
            format!(
                "run the doctor as the service's user, or run `GRANT SELECT ON SEQUENCE {} TO` with this user's name",
                unchecked.join(", ")
            ),
        ));
    }
    Ok(())
}

/// Whether one round trip shows that no sequence is behind. If not, each has to be checked by itself.
async fn are_all_ahead(conn: &mut PgConnection, sequences: &[Sequence]) -> sqlx::Result<bool> {
    if sequences.is_empty() {
        return Ok(true);
    }
    if !sequences.iter().all(|sequence| sequence.is_readable) {
        return Ok(false);
    }
    // Without BEGIN, the statements still share one transaction, and an error leaves nothing to roll back.
    let selects: Vec<String> = sequences.iter().map(Sequence::select_if_behind).collect();
    match Postgres::query(conn, format!("{BOUND}; {}", selects.join("; "))).await {
        Ok(result) => Ok(result.rows.is_empty()),
        Err(sqlx::Error::Database(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

impl Sequence {
    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            table: row.text(0)?,
            column: row.text(1)?,
            name: row.text(2)?,
            is_readable: row.number(3)? != 0,
            other_columns: row.text(4)?,
        })
    }

    /// Builds a query that returns a row if the sequence is behind.
    fn select_if_behind(&self) -> String {
        let Self {
            table,
            column,
            name,
            other_columns,
            ..
        } = self;
        let highest = format!("(SELECT max({column}) FROM {table})");
        if self.is_readable {
            format!("SELECT 1 FROM {name} WHERE last_value + is_called::int <= {highest}")
        } else {
            // The usual grants do not cover sequences. So insert a copy of a row, and see which id it gets. If that id is
            // taken, nothing is inserted.
            format!(
                "WITH copy AS (INSERT INTO {table} ({other_columns}) SELECT {other_columns} FROM {table} \
                   WHERE {column} = {highest} ON CONFLICT ({column}) DO NOTHING RETURNING {column}) \
                 SELECT 1 WHERE coalesce((SELECT {column} FROM copy), 0) <= {highest}"
            )
        }
    }

    /// Whether the table has an id that the sequence has yet to hand out. `None` if this user cannot find out.
    async fn is_behind(&self, conn: &mut PgConnection) -> sqlx::Result<Option<bool>> {
        let select = self.select_if_behind();
        let end = if self.is_readable { "COMMIT" } else { "ROLLBACK" };
        match Postgres::query(conn, format!("BEGIN; {BOUND}; {select}; {end}")).await {
            Ok(result) => Ok(Some(!result.rows.is_empty())),
            Err(error @ sqlx::Error::Database(_)) => {
                Postgres::query(conn, "ROLLBACK".to_owned()).await?;
                // The user may not insert, or the session is read-only. Other checks report a lock or a wrong table.
                let cannot_write = matches!(code(&error).as_deref(), Some("42501" | "25006"));
                Ok(if cannot_write { None } else { Some(false) })
            }
            Err(error) => Err(error),
        }
    }
}
