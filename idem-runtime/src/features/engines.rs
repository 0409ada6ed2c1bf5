//! Recognises engines that speak the protocol of a supported database, and says what is known about them.
//!
//! No engine is refused for its name alone, because idem may work there. The engine is only reported as a warning. If a
//! statement then fails, the finding becomes the explanation of that error.

use crate::backend::Backend;
use crate::error::Error;
use crate::util::codes::{self, ErrorClass};
use crate::util::finding::{Finding, Report, Severity};

/// Returns a warning if the server is one of the known unsupported engines.
pub(crate) async fn find<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Option<Finding>> {
    let Some(engines) = DB::OTHER_ENGINES else {
        return Ok(None);
    };
    let identity = match DB::query(conn, engines.identity.to_owned()).await {
        Ok(result) => result.rows.first().and_then(|row| row.text(0).ok()).unwrap_or_default(),
        Err(error) if codes::classify(&error) == ErrorClass::Disconnected => return Err(error),
        // The query for the server's identity failed, for example because this user may not run it. Report nothing,
        // since the engine is unknown.
        Err(_) => return Ok(None),
    };
    let engine = engines.known.iter().find(|engine| identity.contains(engine.sign));
    Ok(engine.map(|engine| {
        let name = engine.name;
        let obstacle = engine.obstacle;
        Finding::warning(
            "server",
            format!("the server is {name}, which idem does not support and has never been tested on: {obstacle}"),
            format!(
                "keep the claims, and the tables that handlers write, in {}",
                engines.instead
            ),
        )
    }))
}

/// Turns the failure of a statement into [`Error::Unfit`], if [`find`] has recognised the engine.
pub(crate) fn explain(engine: Option<Finding>, error: Error) -> Error {
    match (engine, error) {
        (Some(mut finding), Error::Database { source, .. }) if is_of_the_statement(&source) => {
            finding.severity = Severity::Error;
            finding.what = format!("{}; a statement has failed ({source})", finding.what);
            let report = Report::new(vec![finding]);
            let source = source.into();
            Error::Unfit { report, source }
        }
        (_, error) => error,
    }
}

/// Whether the engine may have rejected the statement itself. A broken connection, a timeout or a lost conflict does
/// not count, since those happen on any engine, and a retry helps.
pub(crate) fn is_of_the_statement(error: &sqlx::Error) -> bool {
    !matches!(
        codes::classify(error),
        ErrorClass::Disconnected | ErrorClass::LockTimeout | ErrorClass::StatementTimeout | ErrorClass::Conflict
    )
}
