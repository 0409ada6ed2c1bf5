//! The pieces from which pages are made. maud escapes every value, and nothing here opts out of that.

pub(crate) mod chart;
pub(crate) mod layout;
pub(crate) mod parts;
pub(crate) mod payload;
