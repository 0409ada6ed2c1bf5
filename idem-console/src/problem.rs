//! Why a request cannot be answered, and what to do about it.

use std::error::Error;

use axum::http::StatusCode;
use idem::error::{LetterError, Step};
use idem::operator::{ActionError, Objection, ObjectionKind, Refusal};
use sqlx::error::DatabaseError;

/// What an error page says. Backticks in its texts mark code.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) title: String,
    pub(crate) remedy: String,
    /// The message of the underlying error.
    pub(crate) cause: Option<String>,
    /// Whether a table is missing, which is normal for a feature that is not used.
    pub(crate) lacks_table: bool,
}

const NO_ANSWER: &str = "The database is unavailable";
const CHECK_SERVER: &str = "Check that it is running and can be reached from this machine, and then reload the page.";

impl Problem {
    pub(crate) fn new(status: StatusCode, title: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            status,
            title: title.into(),
            remedy: remedy.into(),
            cause: None,
            lacks_table: false,
        }
    }

    pub(crate) fn bad_request(remedy: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Invalid request", remedy)
    }

    pub(crate) fn not_found(title: impl Into<String>, remedy: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, title, remedy)
    }

    pub(crate) fn forbidden(title: &str, remedy: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, title, remedy)
    }

    pub(crate) fn timed_out() -> Self {
        Self::unavailable("The database did not respond in time", CHECK_SERVER)
    }

    pub(crate) fn no_claims(place: &str) -> Self {
        let cause = Some(format!("`processed_messages` was looked for in {place}"));
        let remedy = "Check that this is the right database. If it is, run `idem migrate`.";
        let problem = Self::missing("The claims table is missing or out of date", remedy);
        Self { cause, ..problem }
    }

    fn unavailable(title: &str, remedy: &str) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, title, remedy)
    }

    fn missing(title: &str, remedy: &str) -> Self {
        let lacks_table = true;
        Self {
            lacks_table,
            ..Self::unavailable(title, remedy)
        }
    }

    /// Chooses a title and a remedy from the error's chain of causes.
    fn from_error(error: &(dyn Error + 'static)) -> Self {
        let chain = || std::iter::successors(Some(error), |error| (**error).source());

        // Find the database's own error, which may be inside sqlx's or stand alone in the chain. `refusal` is its kind,
        // such as a missing table or privilege.
        let sqlx_error = chain().find_map(|error| error.downcast_ref::<sqlx::Error>());
        let boxed = || chain().find_map(|error| error.downcast_ref::<Box<dyn DatabaseError>>());
        let database = sqlx_error.and_then(sqlx::Error::as_database_error);
        let refusal = database.or_else(|| boxed().map(|error| &**error)).and_then(Refusal::of);

        let problem = match (error.downcast_ref(), refusal, sqlx_error) {
            (Some(idem::Error::Unfit { .. }), ..) => Self::unavailable(
                "The database is not set up correctly",
                "Run `idem doctor` to see how to fix it.",
            ),
            (Some(idem::Error::Letter(LetterError::NoTables(_))), ..) => Self::missing(
                "The tables for dead letters and effects are missing",
                "If your handlers have `attempts` or effects, run `idem migrate --letters`.",
            ),
            (Some(idem::Error::Database { step: Step::Outbox, .. }), Some(Refusal::NoTable), _) => Self::missing(
                "The outbox tables are missing",
                "If your handlers publish events, run `idem migrate --outbox`.",
            ),
            (_, Some(refusal), _) => Self::from_refusal(refusal),
            (.., Some(sqlx::Error::Io(_) | sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed)) => {
                Self::unavailable(NO_ANSWER, CHECK_SERVER)
            }
            _ => Self::unavailable("Database error", "Try again. If it fails again, run `idem doctor`."),
        };

        let cause = Some(idem::internal::describe(error));
        Self { cause, ..problem }
    }

    fn from_refusal(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoTable | Refusal::NoSchema => Self::missing("A table is missing", "Run `idem migrate`."),
            Refusal::NotAllowed => Self::unavailable(
                "The database user lacks a privilege",
                "`idem doctor` prints the `GRANT` that is needed.",
            ),
            Refusal::ReadOnly => Self::unavailable("The database is read-only", "Connect the console to the primary."),
            Refusal::Locked => Self::unavailable("Another session holds a lock", "Try again in a moment."),
            _ => Self::unavailable(NO_ANSWER, CHECK_SERVER),
        }
    }
}

impl From<idem::Error> for Problem {
    fn from(error: idem::Error) -> Self {
        Self::from_error(&error)
    }
}

impl From<sqlx::Error> for Problem {
    fn from(error: sqlx::Error) -> Self {
        Self::from_error(&error)
    }
}

impl From<Objection> for Problem {
    fn from(objection: Objection) -> Self {
        let status = match objection.kind {
            ObjectionKind::Invalid => StatusCode::BAD_REQUEST,
            ObjectionKind::Missing => StatusCode::NOT_FOUND,
            _ => StatusCode::CONFLICT,
        };
        let remedy = format!("Nothing was changed. {}.", capitalized(objection.remedy));
        Self::new(status, capitalized(&objection.what), remedy)
    }
}

impl From<ActionError> for Problem {
    fn from(error: ActionError) -> Self {
        match error {
            ActionError::Refused(objection) => objection.into(),
            ActionError::Database(error) => error.into(),
        }
    }
}

/// Capitalizes the first letter, to turn one of the library's error messages into a sentence.
pub(crate) fn capitalized(text: &str) -> String {
    let mut letters = text.chars();
    letters
        .next()
        .into_iter()
        .flat_map(char::to_uppercase)
        .chain(letters)
        .collect()
}

/// Turns the error for a missing table into `Ok(None)`, because it only means that the feature is not used.
pub(crate) fn if_used<T>(result: Result<T, impl Into<Problem>>) -> Result<Option<T>, Problem> {
    match result.map_err(Into::into) {
        Err(problem) if problem.lacks_table => Ok(None),
        result => result.map(Some),
    }
}
