//! [Stages](crate::databases::staging) users' data in user variables. They keep it until the session stages other data.
//!
//! A prepared statement of MySQL keeps the database in which it was prepared, although a pool's hook may choose another for each
//! use. So the statements that name a table stay plain text.

use std::borrow::Borrow;
use std::sync::LazyLock;

use sqlx::{MySql, MySqlConnection};

use crate::backend::query::Query as _;
use crate::backend::statement::Statement;
use crate::databases::mysql::query::{self, QueryResult, next_nonce};
use crate::databases::staging::{self, Place, Staged};
use crate::util::erased::erased;

const SLOTS: usize = 64;

/// The statement that stores users' data in the session's variables `@idem_data_N`, together with a number (a nonce)
/// that identifies this call. It always sets all variables, so that one prepared statement serves for any data, and
/// earlier data is cleared.
static STAGE: LazyLock<String> = LazyLock::new(|| {
    let slots = (1..=SLOTS).map(|slot| format!("@idem_data_{slot} = CAST(? AS BINARY)"));
    format!("SET @idem_data = ?, {}", slots.collect::<Vec<_>>().join(", "))
});

/// Like [`query::query`], for statements that may contain users' data. That data is first sent as parameters into user
/// variables, so that it never appears in the SQL text.
pub(super) async fn query(conn: &mut MySqlConnection, statements: impl Borrow<Statement> + Send) -> QueryResult {
    if !statements.borrow().has_data() {
        return query::query(conn, pack(statements.borrow()).text).await;
    }
    let nonce = next_nonce();
    let statements = match erased(stage(conn, statements, nonce)).await {
        Ok(statements) => statements,
        Err(error) => {
            return QueryResult {
                error: Some(error),
                ..QueryResult::default()
            };
        }
    };
    // Make the server check first that the user variables hold this call's data, which `nonce` identifies. On a
    // connection that is out of step, setting them may have failed unnoticed. If the nonce differs, this sum overflows,
    // and that error stops the following statements before they commit the wrong data.
    let check = format!("SET @idem_data = ~0 + (IFNULL(@idem_data, 0) <> {nonce})");
    let mut result = query::query(conn, format!("{check}; {statements}")).await;

    // Hide the check's result from the caller, who counts only its own statements.
    if !result.done.is_empty() {
        result.done.remove(0);
    }
    result
}

/// Stores the users' data of these statements in the session's user variables, and returns the statements rewritten to
/// read it from there.
///
/// Storing returns no result, so the caller must check a nonce before sending the returned statements. The caller must
/// also check that the transaction is open only after this call, because a cluster may drop an error while the storing
/// statement is prepared.
pub(super) async fn stage(
    conn: &mut MySqlConnection,
    statements: impl Borrow<Statement>,
    nonce: u64,
) -> sqlx::Result<String> {
    let packed = pack(statements.borrow());
    // Free the data, which may be large.
    drop(statements);

    // Leave this statement prepared, as sqlx does by default, because closing it would delay the next statement.
    let mut query = sqlx::query(STAGE.as_str()).bind(nonce);
    for index in 0..SLOTS {
        query = query.bind(packed.slots.get(index).map(Vec::as_slice));
    }
    query.execute(conn).await?;
    Ok(packed.text)
}

fn pack(statements: &Statement) -> Staged {
    staging::pack(MySql::SYNTAX, statements, SLOTS, read)
}

/// Returns the SQL expression that reads one value from the user variable in which [`stage`] stored it.
fn read(place: Place) -> String {
    // Write an empty value as a literal, because with `sql_mode = ORACLE` an empty substring is NULL.
    if place.length == 0 {
        return "x''".to_owned();
    }
    format!(
        "SUBSTRING(@idem_data_{}, {}, {})",
        place.slot, place.start, place.length
    )
}
