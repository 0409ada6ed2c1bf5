//! Replays, drops and archives dead letters.

mod apply;
pub(super) mod plan;
pub(super) mod row;

pub use crate::operating::operator::actions::letters::plan::{LetterAction, LetterPlan};
