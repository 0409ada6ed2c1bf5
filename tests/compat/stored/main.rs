//! P17: what a release stored opens whole, and today's code stores the same.
//!
//! `compat/data` has a folder for each format, with what `compat/program.rs` and `compat/side_program.rs` stored when
//! they were built against that format's release. `compat/write.py` writes such a folder.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

/// Makes a test for each database from each of these generic functions.
macro_rules! on_each_database {
    ($($test:ident)*) => {$(
        mod $test {
            #[tokio::test]
            async fn postgres() {
                Box::pin(super::$test::<sqlx::Postgres>()).await;
            }

            #[tokio::test]
            async fn mysql() {
                Box::pin(super::$test::<sqlx::MySql>()).await;
            }

            #[tokio::test]
            async fn sqlite() {
                Box::pin(super::$test::<sqlx::Sqlite>()).await;
            }
        }
    )*};
}

mod archives;
mod claims;
mod data;
mod fingerprints;
mod format;
mod inspect;
mod program;
mod side_program;
mod side_tables;
mod written;

/// Today's paths of the items that the program uses and that have moved between releases.
mod release {
    pub(crate) use idem::retention::{Archive, Days};
}
