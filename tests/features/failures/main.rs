//! P15 on each database: attempts, dead letters and their replay. Verdicts alone need no database.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod mute;
mod switch;
mod verdicts;

/// A suspect stops all other deliveries of its process, so a test that has one runs by itself.
static PROCESS: tokio::sync::RwLock<()> = tokio::sync::RwLock::const_new(());

macro_rules! suite {
    ($($name:ident $database:ident $wire:expr;)*) => {$(
        #[path = "."]
        #[allow(clippy::duplicate_mod, reason = "the same tests on each database")]
        mod $name {
            use idem_tests_macros::$name as only_on;

            type Db = sqlx::$database;
            const WIRE: Option<idem_tests::Wire> = $wire;

            mod actions;
            mod attempts;
            mod bill;
            mod crashes;
            mod forms;
            mod frozen;
            mod health;
            mod letters;
            mod outages;
            mod passing;
            mod replays;
            mod settings;
            mod several;
            mod unmarked;
            mod versions;
            mod world;
        }
    )*};
}

suite! {
    postgres Postgres Some(idem_tests::Wire::Postgres);
    mysql MySql Some(idem_tests::Wire::MySql);
    sqlite Sqlite None;
}
