//! Recognises a transient database error inside a wrapper that hides its source, such as SeaORM's `TransactionError<E>`.
//!
//! Such a wrapper cannot be downcast without knowing `E`, but it prints what it holds. So `idem-sea-orm` reports each
//! error that it returns. The error is classified by its code, and its complete text only serves to find it again.

use std::collections::VecDeque;
use std::error::Error as StdError;
use std::sync::{Mutex, PoisonError};

use sea_orm::{ConnAcquireErr, DbErr};

use crate::codes::ErrorClass;

/// How many different errors are remembered. A delivery is judged right after its rollback, so this has to exceed the
/// number of deliveries that can fail at once.
const CAPACITY: usize = 1024;

/// The newest comes first.
static RECENT: Mutex<VecDeque<(Texts, ErrorClass)>> = Mutex::new(VecDeque::new());

/// How an error appears in a wrapper: by `Debug`, by `Display`, and by the `Debug` of a string that was made from it.
#[derive(PartialEq, Eq)]
struct Texts([String; 3]);

impl Texts {
    fn of(error: &dyn StdError) -> Self {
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

pub(super) fn remember(error: &sqlx::Error, class: ErrorClass) {
    let texts = Texts::of(error);
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent.retain(|(known, _)| *known != texts);
    recent.push_front((texts, class));
    recent.truncate(CAPACITY);
}

/// The class of the transient error that the last link of a chain hides.
pub(super) fn class(link: &dyn StdError) -> Option<ErrorClass> {
    let printed = format!("{link} {link:?}");
    // These come from SeaORM's own pool, so they are never reported.
    let of_pool = [ConnAcquireErr::Timeout, ConnAcquireErr::ConnectionClosed].map(DbErr::ConnectionAcquire);
    if of_pool.iter().any(|error| Texts::of(error).are_in(&printed)) {
        return Some(ErrorClass::Transient);
    }
    let recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    recent
        .iter()
        .find_map(|(texts, class)| texts.are_in(&printed).then_some(*class))
}
