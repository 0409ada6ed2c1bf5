//! Lets processes take turns with a rate, through one row of `idem_leases`.
//!
//! The row's `ends_at` is the time before which no other process may start a call. Its `token` is 1 once another process has
//! asked for a turn, and the holder may then not renew its own.

use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::transactions::random_number;
use crate::error::Error;
use crate::protocol::autonomous;
use crate::util::rate::{RateAnswer, RateRequest};

/// Asks for a turn with the rate of the handler that has this `consumer`, in one round trip.
///
/// # Errors
///
/// If the database fails. The turn may have been granted all the same.
pub async fn ask_for_rate<DB: Backend>(
    pool: &Pool<DB>,
    consumer: &str,
    request: RateRequest,
) -> Result<RateAnswer, Error> {
    let sql = DB::SYNTAX;
    let now = sql.now;
    let name = sql.literal(&format!("rate {consumer}"));
    let after = |time: Duration| format!("{now} + {}", time.as_nanos().div_ceil(1_000_000));
    let end = after(request.length);
    let latest_end = after(request.longest);

    // Each turn has an id of its own, so that one whose answer was lost cannot be renewed.
    let turn = random_number();
    let is_ours = match request.previous {
        Some(previous) => format!("owner = {previous}"),
        None => "1 = 0".to_owned(),
    };
    let statements = format!(
        "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({name}, 0, 0, 0) {} token = idem_leases.token; \
         UPDATE idem_leases SET owner = {turn}, token = 0, ends_at = {end} \
           WHERE name = {name} AND (ends_at <= {now} OR ({is_ours} AND token = 0)); \
         UPDATE idem_leases SET token = 1, ends_at = CASE WHEN ends_at < {latest_end} THEN ends_at ELSE {latest_end} END \
           WHERE name = {name} AND owner <> {turn}; \
         SELECT owner, ends_at - {now} FROM idem_leases WHERE name = {name}",
        (sql.or_update)("name"),
    );
    let mut result = autonomous::run_on(pool, &statements).await?;
    let mut read = || {
        let row = result.rows.pop().ok_or(sqlx::Error::RowNotFound)?;
        let holder = row.number(0)?;
        if holder == turn {
            return Ok(RateAnswer::Granted { turn });
        }
        let left = span(row.number(1)?);
        Ok(RateAnswer::Refused { holder, left })
    };
    read().map_err(Error::at_letters)
}
