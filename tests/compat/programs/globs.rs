//! A program that imports all of idem, and all of a module of its own.
#![allow(clippy::wildcard_imports, reason = "they are what is tested")]

use idem::prelude::*;
use idem::*;
use models::*;

mod models {
    pub(super) struct Entry(pub(super) &'static str);

    pub(super) mod compiled {
        pub(crate) const KEY: &str = "a";
    }
}

#[idempotent(key = "entry.0", consumer = "globs")]
async fn post(tx: &mut Tx<Postgres>, entry: &Entry) -> Result<(), Error> {
    let _ = tx;
    Ok(())
}

#[tokio::test]
async fn p17_no_hidden_name_collides_with_the_programs_own() {
    let (_fixture, pool) = idem_tests::consuming::database().await;
    let entry = Entry(compiled::KEY);
    assert_eq!(post(&pool, &entry).await.unwrap(), Outcome::Processed(()));
}
