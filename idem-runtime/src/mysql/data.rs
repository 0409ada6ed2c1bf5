//! Stages [users' data](crate::backend::data) in user variables, which keep it until the session stages again.

use std::sync::LazyLock;

use sqlx::MySqlConnection;

use crate::backend::data::{self, Place};
use crate::mysql::query::{self, QueryResult, next_nonce};

const SLOTS: usize = 64;

/// Sets a nonce and all slots. Always setting every slot lets one prepared statement serve for any data, and clears
/// earlier data.
static STAGE: LazyLock<String> = LazyLock::new(|| {
    let slots = (1..=SLOTS).map(|slot| format!("@idem_data_{slot} = CAST(? AS BINARY)"));
    format!("SET @idem_data = ?, {}", slots.collect::<Vec<_>>().join(", "))
});

/// Like [`query::query`], for statements that may have data.
pub(super) async fn query(conn: &mut MySqlConnection, statements: String) -> QueryResult {
    if !data::is_in(&statements) {
        return query::query(conn, statements).await;
    }
    let nonce = next_nonce();
    let statements = match Box::pin(stage(conn, statements, nonce)).await {
        Ok(statements) => statements,
        Err(error) => {
            return QueryResult {
                error: Some(error),
                ..QueryResult::default()
            };
        }
    };
    // Check the staged nonce first, because on a desynchronized connection the staging may have failed unnoticed. If
    // the nonce differs, this sum overflows, which stops the packet before it commits the wrong data.
    let check = format!("SET @idem_data = ~0 + (IFNULL(@idem_data, 0) <> {nonce})");
    let mut result = query::query(conn, format!("{check}; {statements}")).await;
    if !result.done.is_empty() {
        result.done.remove(0);
    }
    result
}

/// Sends the data of these statements, if they have any, and returns the statements that read it.
///
/// The staging returns no result, so the caller must check a nonce before sending the returned statements. The caller
/// must also check that the transaction is open only after this call, because a cluster may drop an error while the
/// staging is prepared.
pub(super) async fn stage(conn: &mut MySqlConnection, statements: String, nonce: u64) -> sqlx::Result<String> {
    if !data::is_in(&statements) {
        return Ok(statements);
    }
    let packed = data::pack(&statements, SLOTS, read)?;
    // The statement stays prepared, because closing it would delay the next one.
    let mut query = sqlx::query(STAGE.as_str()).bind(nonce);
    for index in 0..SLOTS {
        query = query.bind(packed.slots.get(index).map(Vec::as_slice));
    }
    query.execute(conn).await?;
    Ok(packed.statements)
}

/// Returns the SQL expression that reads a staged value.
fn read(place: Place) -> String {
    // With `sql_mode = ORACLE`, an empty substring is null.
    if place.length == 0 {
        return "x''".to_owned();
    }
    format!(
        "SUBSTRING(@idem_data_{}, {}, {})",
        place.slot, place.start, place.length
    )
}
