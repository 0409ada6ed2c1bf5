//! Recognises a transient database error inside a wrapper that hides its source, such as SeaORM's
//! `TransactionError<E>`.
//!
//! Such a wrapper cannot be downcast without knowing `E`, but its text includes that of the error inside. So
//! `idem-sea-orm` reports each database error that it returns to this module, which classifies the error by its code.
//! The error's complete text only serves to recognise it inside a wrapper later.

use std::collections::VecDeque;
use std::error::Error as StdError;

use parking_lot::Mutex;
use sea_orm::{ConnAcquireErr, DbErr};

use crate::util::codes::ErrorClass;

/// How many different errors are remembered. A failed delivery looks its error up right after its rollback, so this has
/// to exceed the number of deliveries that can fail at once.
const CAPACITY: usize = 1024;

/// The transient errors that `idem-sea-orm` returned recently, the newest first.
static RECENT: Mutex<VecDeque<(Texts, ErrorClass)>> = Mutex::new(VecDeque::new());

/// The three ways in which a wrapper may print an error: by `Debug`, by `Display`, and by the `Debug` of its `Display`
/// text.
#[derive(PartialEq, Eq)]
struct Texts([String; 3]);

impl Texts {
    fn new(error: &dyn StdError) -> Self {
        let quoted = format!("{:?}", error.to_string());
        Self([
            format!("{error:?}"),
            error.to_string(),
            quoted.trim_matches('"').to_owned(),
        ])
    }

    fn are_in(&self, printed: &str) -> bool {
        self.0.iter().any(|text| printed.contains(text))
    }
}

/// Remembers a transient error's texts and class, and forgets the oldest error if the list is full.
pub(super) fn remember(error: &sqlx::Error, class: ErrorClass) {
    let texts = Texts::new(error);
    let mut recent = RECENT.lock();
    recent.retain(|(known, _)| *known != texts);
    recent.push_front((texts, class));
    recent.truncate(CAPACITY);
}

/// Searches the text of `link`, the last error of a source chain, for a remembered transient error, and returns that
/// error's class.
pub(super) fn class(link: &dyn StdError) -> Option<ErrorClass> {
    let printed = format!("{link} {link:?}");
    // First look for the text of SeaORM's own pool errors, which are transient. They do not pass through
    // `idem-sea-orm`, so they are never in the list of recent errors.
    let of_pool = [ConnAcquireErr::Timeout, ConnAcquireErr::ConnectionClosed].map(DbErr::ConnectionAcquire);
    if of_pool.iter().any(|error| Texts::new(error).are_in(&printed)) {
        return Some(ErrorClass::Transient);
    }
    let recent = RECENT.lock();
    recent
        .iter()
        .find(|(texts, _)| texts.are_in(&printed))
        .map(|(_, class)| *class)
}
