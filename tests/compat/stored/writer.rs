//! Stores the data of one format: `writer FOLDER POSTGRES_URL MYSQL_URL SQLITE_URL`. `write.py` builds it against a
//! release, and runs it on empty databases.
#![allow(dead_code, reason = "some of the program is only for the suite")]

mod program;
#[cfg(feature = "side-tables")]
mod side_program;

mod release {
    #[cfg(feature = "side-tables")]
    pub(crate) use idem::retention::{Archive, Days};
    #[cfg(not(feature = "side-tables"))]
    pub(crate) use idem::retention::{Archive, Days};
}

async fn write<DB: program::Db>(url: &str, folder: &str) {
    let pool = sqlx::Pool::<DB>::connect(url).await.unwrap();
    program::write(&pool, folder.as_ref()).await;
    #[cfg(feature = "side-tables")]
    side_program::write(&pool, folder.as_ref()).await;
    pool.close().await;
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    let [_, folder, postgres, mysql, sqlite] = arguments.as_slice() else {
        panic!("usage: writer FOLDER POSTGRES_URL MYSQL_URL SQLITE_URL");
    };
    write::<sqlx::Postgres>(postgres, folder).await;
    write::<sqlx::MySql>(mysql, folder).await;
    write::<sqlx::Sqlite>(sqlite, folder).await;
}
