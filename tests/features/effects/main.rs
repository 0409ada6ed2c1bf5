//! P13 on each database: an effect outside the database acts once, wherever its worker stops.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod bank;
mod locked_ledger;
mod own_columns;

macro_rules! suite {
    ($($name:ident $database:ident $wire:expr $(, $more:ident)*;)*) => {$(
        #[path = "."]
        #[allow(clippy::duplicate_mod, reason = "the same tests on each database")]
        mod $name {
            type Db = sqlx::$database;
            const WIRE: Option<idem_tests::Wire> = $wire;

            mod answers;
            mod attempts;
            mod cells;
            mod corrections;
            mod deploys;
            mod forms;
            mod ledger;
            mod reading;
            mod settling;
            mod sources;
            mod waiting;
            mod world;
            $(mod $more;)*
        }
    )*};
}

suite! {
    postgres Postgres Some(idem_tests::Wire::Postgres), costs, dropped, reading_by_day;
    mysql MySql Some(idem_tests::Wire::MySql), costs, gap_locks;
    sqlite Sqlite None;
}
