pub(crate) mod db {
    pub(crate) use sqlx::{MySql as Db, MySqlConnection as Connection, MySqlPool as Pool};

    pub(crate) const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::MySql);
    pub(crate) const KILLS: bool = true;
}

mod effects;
mod fixture;
mod memory;
mod outside;
mod right;
mod unfinished;
mod use_of_it;
