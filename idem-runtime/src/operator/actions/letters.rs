//! Replays, drops and archives dead letters.

mod apply;
pub(super) mod plan;
pub(super) mod row;

pub use crate::operator::actions::letters::plan::{LetterAction, LetterPlan};
