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

/// A program that imports all of some of idem's modules.
mod with_modules {
    use idem::delivery::*;
    use idem::health::*;
    use idem::replicas::*;
    use own::*;

    mod own {
        pub(super) struct Blocker;
        pub(super) struct LockWaits;
        pub(super) struct HandlerSources;
        pub(super) struct SharedSource;

        pub(super) mod timeouts {
            pub(crate) const SECONDS: u64 = 5;
        }
    }

    #[test]
    fn p17_no_hidden_name_of_a_module_collides_with_the_programs_own() {
        let _: Option<(Workers<sqlx::Postgres>, Condition, Replicas)> = None;
        let _: (Blocker, LockWaits) = (own::Blocker, own::LockWaits);
        let _: (HandlerSources, SharedSource) = (own::HandlerSources, own::SharedSource);
        assert_eq!(timeouts::SECONDS, 5);
    }
}
