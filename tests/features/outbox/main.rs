//! P14 on each database: what a delivery publishes, and the relay. The publishers of real brokers are tested beside the
//! consumers; here a publisher answers as each test needs.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod broker;
mod debezium;
mod rounds;
mod servers;
mod wire;

macro_rules! suite {
    ($($name:ident $database:ident $wire:expr, [$($more:ident)*];)*) => {$(
        #[path = "."]
        #[allow(clippy::duplicate_mod, reason = "the same tests on each database")]
        mod $name {
            #[allow(unused_imports, reason = "only the modules for servers use it")]
            use idem_tests_macros::$name as only_on;

            type Db = sqlx::$database;
            const WIRE: Option<idem_tests::Wire> = $wire;

            mod blame;
            mod ended;
            mod events;
            mod leases;
            mod positions;
            mod publishing;
            mod refusals;
            mod relaying;
            mod simulation;
            mod stalls;
            mod world;
            $(mod $more;)*
        }
    )*};
}

suite! {
    postgres Postgres Some(idem_tests::Wire::Postgres), [connections writers];
    mysql MySql Some(idem_tests::Wire::MySql), [connections writers];
    // SQLite has one writer at a time, and no round trips.
    sqlite Sqlite None, [];
}
