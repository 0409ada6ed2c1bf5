pub(crate) mod db {
    pub(crate) use sqlx::{Sqlite as Db, SqliteConnection as Connection, SqlitePool as Pool};

    pub(crate) const WIRE: Option<idem_tests::Wire> = None;
    pub(crate) const KILLS: bool = false;
}

mod effects;
mod fixture;
mod memory;
mod outside;
mod right;
mod unfinished;
mod use_of_it;
