//! The names that the test kit's items had in earlier releases.

use crate::backend::Backend;
use crate::operating::testing::report::{Evidence, Violation};

/// The earlier name of [`Evidence`].
#[doc(hidden)]
#[deprecated(note = "renamed to `idem::testing::Evidence`")]
pub type Report = Evidence;

/// The earlier name of [`Violation`].
#[doc(hidden)]
#[deprecated(note = "renamed to `idem::testing::Violation`")]
pub type Finding = Violation;

/// A database into which the kit can inject failures. Every [`Backend`] is one.
#[doc(hidden)]
#[deprecated(note = "the bound `idem::Backend` is enough")]
pub trait Harms: sqlx::Database {}

#[allow(deprecated, reason = "the trait's only implementation")]
impl<DB: Backend> Harms for DB {}
