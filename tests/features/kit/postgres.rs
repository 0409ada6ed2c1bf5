pub(crate) mod db {
    pub(crate) use sqlx::{PgConnection as Connection, PgPool as Pool, Postgres as Db};

    pub(crate) const WIRE: Option<idem_tests::Wire> = Some(idem_tests::Wire::Postgres);
    pub(crate) const KILLS: bool = true;
}

mod effects;
mod fixture;
mod memory;
mod outside;
mod right;
mod tables;
mod unfinished;
mod use_of_it;
