//! What the commands that change many letters or events share.

use crate::failure::{Code, Failure};
use crate::terminal;

/// Asks the question after the preface. `done` is the command's participle, such as `dropped`.
pub(super) fn confirm(preface: &str, question: &str, done: &str) -> Result<(), Failure> {
    if !terminal::can_ask() {
        return Err(Failure::usage("this command asks first, but there is no terminal")
            .remedy(format!("add `--yes`; nothing was {done}")));
    }
    terminal::note(preface);
    if terminal::ask(question) {
        Ok(())
    } else {
        Err(Failure::new(Code::Declined, format!("declined; nothing was {done}")))
    }
}

/// The failure of a change that is made in steps.
pub(super) fn half_way(failure: Failure) -> Failure {
    match failure.code {
        // Its usual remedy says that nothing was changed.
        Code::Busy => failure.remedy("try again in a moment"),
        _ => failure,
    }
}
