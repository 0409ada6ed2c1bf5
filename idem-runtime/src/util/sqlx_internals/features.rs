//! Compiles code depending on the features that the user has enabled for sqlx.
//!
//! `Executor` has a hidden method, `describe`, if and only if sqlx is built with offline support. An implementation has
//! to match that, but `cfg` cannot see another crate's features. Enabling offline support here would add sqlx's macros to
//! every user's build.
//!
//! So this module looks at what sqlx exports, by two rules of name resolution: a `use` imports its name in each namespace
//! that has it, and it shadows a glob import in just those. `sqlx::query` is always a function, and with the feature
//! `macros` also a macro. `sqlx::FromRow` is always a trait, and with `derive` also a macro.
#![allow(
    dead_code,
    unused_imports,
    unused_macros,
    reason = "the names exist to be shadowed, and sqlx's features decide which are used"
)]

macro_rules! keep {
    ($($code:tt)*) => { $($code)* };
}

macro_rules! discard {
    ($($code:tt)*) => {};
}

/// The macro that each name resolves to if sqlx has no macro of that name.
mod if_missing {
    pub(crate) use {discard as query, keep as FromRow};
}

/// The macro that each name resolves to if sqlx has a macro of that name.
mod if_present {
    pub(crate) use {discard as FromRow, keep as query};
}

/// Exports the macros that sqlx lacks. The private imports hide the others.
mod probe {
    use sqlx::{FromRow, query};

    pub(crate) use super::if_missing::*;
}

/// Adds a type for each name, so that importing it succeeds even if its macro is hidden.
mod missing {
    pub(crate) use super::probe::*;

    pub(crate) mod query {}
    pub(crate) enum FromRow {}
}

/// Has exactly one macro for each name.
mod chosen {
    pub(crate) use super::if_present::*;
    pub(crate) use super::missing::{FromRow, query};
}

/// A macro that expands to its input only if sqlx's feature `macros` is enabled, which includes offline support.
pub(crate) use chosen::query as with_macros;

/// A macro that expands to its input only if sqlx has neither `macros` nor `derive`, and so no offline support. With
/// `derive` alone, that support depends on Cargo's resolver, and both this macro and `with_macros` expand to nothing.
pub(crate) use chosen::FromRow as without_macros;
