pub(crate) mod db {
    pub(crate) use sqlx::{MySql as Db, MySqlConnection as Connection, MySqlPool as Pool};

    pub(crate) const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    pub(crate) const KILLS: bool = true;
}

#[path = "effects.rs"]
mod effects;
#[path = "fixture.rs"]
mod fixture;
#[path = "memory.rs"]
mod memory;
#[path = "outside.rs"]
mod outside;
#[path = "right.rs"]
mod right;
#[path = "unfinished.rs"]
mod unfinished;
#[path = "use.rs"]
mod use_of_it;
