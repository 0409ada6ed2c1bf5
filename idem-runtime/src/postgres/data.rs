//! Sends [users' data](crate::backend::data) ahead of the statements that use it, as bound parameters, and *stages* it
//! in custom settings that last until the transaction ends. A pooler keeps the session for that long.

use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{Connection as _, PgConnection, Postgres, Row as _};

use crate::backend::data::{self, Place};
use crate::backend::transactions::next_nonce;
use crate::postgres::query::{check, desynced};
use crate::postgres::seal::Settings;

/// The maximum number of settings that hold data. A session never forgets a setting's name, and each name makes its
/// transactions a little slower to end.
const MOST_SLOTS: usize = 256;

/// Columns with the session's current [`Settings`]. They are bytes, because a body may have changed the client's
/// encoding.
macro_rules! settings {
    () => {
        "pg_catalog.convert_to(pg_catalog.current_setting('session_authorization'), 'UTF8'), \
         pg_catalog.convert_to(pg_catalog.current_setting('role'), 'UTF8'), \
         pg_catalog.convert_to(pg_catalog.current_setting('search_path'), 'UTF8')"
    };
}

/// Stores each element of $2 in a setting, and selects the nonce $1 and the session's settings. Function names are
/// qualified, because the handler's body may have put its own schemas first in `search_path`.
const STAGE: &str = concat!(
    "SELECT $1, ",
    settings!(),
    ", pg_catalog.count(pg_catalog.set_config(\
       pg_catalog.concat('idem.data_', slot), pg_catalog.encode(bytes, 'hex'), true)) \
     FROM pg_catalog.unnest($2) WITH ORDINALITY AS slots (bytes, slot)"
);

/// Like [`STAGE`] for exactly two values: the bytes $2, and the text $3. The server runs it faster, because it has no
/// array to unpack.
const STAGE_PAIR: &str = concat!(
    "SELECT $1, ",
    settings!(),
    " WHERE pg_catalog.set_config('idem.data_1', pg_catalog.encode($2, 'hex'), true) IS NOT NULL \
     AND pg_catalog.set_config('idem.data_2', $3, true) IS NOT NULL"
);

/// Fails outside a transaction, and in one that is aborted.
pub(super) const IS_OPEN: &str = "SAVEPOINT idem_open; RELEASE SAVEPOINT idem_open";

/// Stores the users' data of these statements in session settings, if they have any, and returns statements that read
/// the data from there. Send those next, behind a check that the transaction is open, such as [`IS_OPEN`]: outside a
/// transaction, they would read empty values.
pub(super) async fn stage(conn: &mut PgConnection, statements: String) -> sqlx::Result<String> {
    if !data::is_in(&statements) {
        return Ok(statements);
    }
    let (statements, _) = stage_after_body(conn, &statements).await?;
    Ok(statements)
}

/// Like [`stage`], and also returns the settings that the handler's body has left, which costs no further round trip.
pub(super) async fn stage_after_body(conn: &mut PgConnection, statements: &str) -> sqlx::Result<(String, Settings)> {
    let packed = data::pack(statements, MOST_SLOTS, read)?;
    let nonce = next_nonce();
    let settings = send(conn, sqlx::query(STAGE).bind(nonce).bind(packed.slots), nonce).await?;
    Ok((packed.statements, settings))
}

/// Sends bytes into the setting `idem.data_1`, in hex, and a text into `idem.data_2`. The text has to be ASCII, because a
/// body may have changed the client's encoding. Returns the settings that the body has left.
pub(super) async fn stage_pair(conn: &mut PgConnection, bytes: &[u8], text: &str) -> sqlx::Result<Settings> {
    let nonce = next_nonce();
    send(conn, sqlx::query(STAGE_PAIR).bind(nonce).bind(bytes).bind(text), nonce).await
}

/// Runs a staging query, and checks that it returns its nonce. Returns the session's settings.
async fn send(conn: &mut PgConnection, query: Query<'_, Postgres, PgArguments>, nonce: i64) -> sqlx::Result<Settings> {
    // Keep the statement prepared only if the connection already has prepared statements. That saves a round trip, but
    // some poolers lose prepared statements, and a program behind such a pooler keeps none.
    let persistent = conn.cached_statements_size() > 0;
    let row = query.persistent(persistent).fetch_optional(conn).await?;
    let row = row.ok_or_else(desynced)?;
    check(&row, nonce)?;
    let text =
        |column: usize| String::from_utf8(row.try_get(column)?).map_err(|error| sqlx::Error::Decode(error.into()));
    Ok(Settings {
        user: text(1)?,
        role: text(2)?,
        search_path: text(3)?,
    })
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
