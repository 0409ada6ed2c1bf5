//! Finds a group with several primaries.

use sqlx::MySqlConnection;

use crate::database::mysql::primaries::check;
use crate::fault;
use crate::finding::Finding;

pub(crate) async fn find(conn: &mut MySqlConnection) -> Result<Option<Finding>, sqlx::Error> {
    let Err(error) = check(conn).await else {
        return Ok(None);
    };
    match fault::unfit(&error) {
        Some(unfit) => Ok(Some(Finding::of_claim(unfit))),
        None => Err(error),
    }
}
