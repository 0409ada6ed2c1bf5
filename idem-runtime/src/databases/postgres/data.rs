//! [Stages](crate::databases::staging) users' data in custom settings that last until the transaction ends. A pooler keeps the
//! session for that long.

use sqlx::{PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::backend::statement::Statement;
use crate::backend::transactions::next_nonce;
use crate::databases::postgres::query::{fetch_own, keeps_statements};
use crate::databases::staging::{self, Place};

/// The maximum number of settings that hold data. A session never forgets a setting's name, and each name makes its
/// transactions a little slower to end.
const MOST_SLOTS: usize = 256;

/// Selects the nonce $1, and stores each element of $2 in a setting. Function names are qualified, because a handler's body may
/// have put its own schemas first in `search_path`.
const STAGE: &str = "SELECT $1, \
    pg_catalog.count(pg_catalog.set_config(pg_catalog.concat('idem.data_', slot), pg_catalog.encode(bytes, 'hex'), true)) \
    FROM pg_catalog.unnest($2) WITH ORDINALITY AS slots (bytes, slot)";

/// Fails outside a transaction, and in one that is aborted.
pub(super) const IS_OPEN: &str = "SAVEPOINT idem_open; RELEASE SAVEPOINT idem_open";

/// Stores the users' data of these statements in session settings, if they have any, and returns statements that read
/// the data from there. Those begin with [`IS_OPEN`], because outside a transaction they would read empty values.
pub(super) async fn stage(conn: &mut PgConnection, statement: &Statement) -> sqlx::Result<String> {
    let staged = staging::pack(Postgres::SYNTAX, statement, MOST_SLOTS, read);
    if staged.slots.is_empty() {
        return Ok(staged.text);
    }
    let nonce = next_nonce();
    let staging = sqlx::query(STAGE).persistent(keeps_statements(conn));
    fetch_own(conn, staging.bind(nonce).bind(staged.slots), nonce).await?;
    Ok(format!("{IS_OPEN}; {}", staged.text))
}

/// Returns the SQL expression that reads a staged value.
fn read(place: Place) -> String {
    let bytes = format!(
        "substr(decode(current_setting('idem.data_{}'), 'hex'), {}, {})",
        place.slot, place.start, place.length
    );
    if place.is_text {
        format!("convert_from({bytes}, 'UTF8')")
    } else {
        bytes
    }
}
