//! Sends [users' data](crate::backend::data) ahead of the statements that use it, as bound parameters, and *stages* it
//! in custom settings that last until the transaction ends. A pooler keeps the session for that long.

use std::sync::LazyLock;

use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{Connection as _, PgConnection, Postgres, Row as _};

use crate::backend::data::{self, Place};
use crate::backend::transactions::next_nonce;
use crate::postgres::packet::Packet;
use crate::postgres::query::{check, desynced};
use crate::postgres::seal::{self, Expected, Settings};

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

type Staging = Query<'static, Postgres, PgArguments>;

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
    send(conn, sqlx::query(STAGE.as_str()).bind(nonce).bind(packed.slots), nonce).await?;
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
    let bind_data = |seal: Staging| seal.bind(data.slots);
    seal_and_stage(conn, expected, &SEAL_AND_STAGE, bind_data, packet).await
}

/// Runs a query of [`seal::with_staging`], ahead of the packet that reads its data. If the body has changed its
/// settings, ends the packet with a statement that brings them back, for whatever runs at COMMIT.
pub(super) async fn seal_and_stage(
    conn: &mut PgConnection,
    expected: Expected<'_>,
    sql: &'static str,
    bind_data: impl FnOnce(Staging) -> Staging,
    packet: &mut Packet<'_>,
) -> sqlx::Result<()> {
    let claim = expected.settings;
    let nonce = next_nonce();
    let mut seal = sqlx::query(sql).bind(nonce).bind(expected.xid);
    for setting in [&claim.user, &claim.role, &claim.search_path] {
        seal = seal.bind(setting.as_bytes());
    }
    let row = send(conn, bind_data(seal), nonce).await?;
    let body = Settings {
        user: row.try_get(1)?,
        role: row.try_get(2)?,
        search_path: row.try_get(3)?,
    };
    if body != *claim {
        packet.push(body.set_locally());
    }
    Ok(())
}

/// Runs a staging query, and checks that it returns its nonce.
async fn send(conn: &mut PgConnection, query: Staging, nonce: i64) -> sqlx::Result<PgRow> {
    // Keep the statement prepared only if the connection already has prepared statements. That saves a round trip, but
    // some poolers lose prepared statements, and a program behind such a pooler keeps none.
    let persistent = conn.cached_statements_size() > 0;
    let row = query.persistent(persistent).fetch_optional(conn).await?;
    let row = row.ok_or_else(desynced)?;
    check(&row, nonce)?;
    Ok(row)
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
