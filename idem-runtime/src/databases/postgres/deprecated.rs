//! The names of earlier releases for PostgreSQL's types.

/// The earlier name of [`DayTable`](crate::retention::DayTable).
#[doc(hidden)]
#[deprecated(note = "renamed to `idem::retention::DayTable`")]
pub type Partition = crate::operating::retention::DayTable;
