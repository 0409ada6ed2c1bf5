//! Sends [users' data](crate::backend::data) ahead of the statements that use it, as bound parameters, and *stages* it
//! in custom settings that last until the transaction ends. A pooler keeps the session for that long.

use std::sync::LazyLock;

use sqlx::PgConnection;

use crate::backend::data::{self, Place};
use crate::backend::transactions::next_nonce;
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::{BoundQuery, fetch_own, keeps_statements};
use crate::databases::postgres::seal::{self, Expected, Settings};

/// The maximum number of settings that hold data. A session never forgets a setting's name, and each name makes its
/// transactions a little slower to end.
const MOST_SLOTS: usize = 256;

/// Selects the nonce $1, and stages each element of $2.
static STAGE: LazyLock<String> = LazyLock::new(|| format!("SELECT $1, {}", stage_each("$2")));

/// The seal (the check that the transaction still holds the claim), which also stages each element of $6.
static SEAL_AND_STAGE: LazyLock<String> =
    LazyLock::new(|| seal::with_staging(&format!("(SELECT {})", stage_each("$6"))));

/// Returns the rest of a SELECT that stores each element of an array in a setting. Function names are qualified, because
/// the handler's body may have put its own schemas first in `search_path`.
fn stage_each(array: &str) -> String {
    format!(
        "pg_catalog.count(pg_catalog.set_config(pg_catalog.concat('idem.data_', slot), pg_catalog.encode(bytes, 'hex'), true)) \
         FROM pg_catalog.unnest({array}) WITH ORDINALITY AS slots (bytes, slot)"
    )
}

/// Fails outside a transaction, and in one that is aborted.
pub(super) const IS_OPEN: &str = "SAVEPOINT idem_open; RELEASE SAVEPOINT idem_open";

/// Stores the users' data of these statements in session settings, if they have any, and returns statements that read
/// the data from there. Send those next, behind a check that the transaction is open, such as [`IS_OPEN`]: outside a
/// transaction, they would read empty values.
pub(super) async fn stage(conn: &mut PgConnection, statements: String) -> sqlx::Result<String> {
    if !data::is_in(&statements) {
        return Ok(statements);
    }
    let packed = data::pack(&statements, MOST_SLOTS, read)?;
    let nonce = next_nonce();
    let staging = sqlx::query(STAGE.as_str()).persistent(keeps_statements(conn));
    fetch_own(conn, staging.bind(nonce).bind(packed.slots), nonce).await?;
    Ok(packed.statements)
}

/// Seals the delivery's own transaction, stages the data of `statement`, and adds that statement to the packet. It runs
/// with the claim's settings, so that it finds the library's tables.
pub(super) async fn seal_and_add(
    conn: &mut PgConnection,
    expected: Expected<'_>,
    statement: &str,
    packet: &mut Packet<'_>,
) -> sqlx::Result<()> {
    let data = data::pack(statement, MOST_SLOTS, read)?;
    packet.push(data.statements);
    let bind_data = |seal: BoundQuery| seal.bind(data.slots);
    seal_and_stage(conn, expected, &SEAL_AND_STAGE, bind_data, packet).await
}

/// Runs a query of [`seal::with_staging`], ahead of the packet that reads its data. If the body has changed its
/// settings, ends the packet with a statement that brings them back, for whatever runs at COMMIT.
pub(super) async fn seal_and_stage(
    conn: &mut PgConnection,
    expected: Expected<'_>,
    sql: &'static str,
    bind_data: impl FnOnce(BoundQuery) -> BoundQuery,
    packet: &mut Packet<'_>,
) -> sqlx::Result<()> {
    let nonce = next_nonce();
    let seal = bind_data(expected.bind(sql, nonce)).persistent(keeps_statements(conn));
    let body = Settings::read(&fetch_own(conn, seal, nonce).await?)?;
    if body != *expected.settings {
        packet.push(body.set_locally());
    }
    Ok(())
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
