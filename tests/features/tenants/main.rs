//! Several stores in one process, on each database: their keys and ids, and the check that they have names.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

use idem::Tenant;
use idem_tests::findings::{self, Suite};

macro_rules! suite {
    ($($name:ident $database:ident $switch:expr;)*) => {$(
        #[path = "."]
        #[allow(clippy::duplicate_mod, reason = "the same tests on each database")]
        mod $name {
            type Db = sqlx::$database;
            /// The statement that selects a store, without its name.
            const SWITCH: Option<&str> = $switch;

            pub(crate) mod check;
            mod keys;
            mod shop;
        }
    )*};
}

suite! {
    postgres Postgres Some("SET search_path =");
    mysql MySql Some("USE");
    sqlite Sqlite None;
}

/// What a process knows about its stores is shared by its tests, so they take turns.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// One test, because a delivery without a tenant is remembered for good, and so has to come last.
#[tokio::test]
async fn doctor_reports_databases_that_lack_distinct_tenant_names() {
    let _turn = TURN.lock().await;
    let walked = [
        Box::pin(postgres::check::before_any_delivery()).await,
        Box::pin(mysql::check::before_any_delivery()).await,
        Box::pin(sqlite::check::before_any_delivery()).await,
    ];
    findings::assert_all(Suite::Tenants, &walked.into());
    assert_eq!(Box::pin(postgres::check::after_deliveries()).await, 2);
    assert_eq!(Box::pin(mysql::check::after_deliveries()).await, 4);
    assert_eq!(Box::pin(sqlite::check::after_deliveries()).await, 6);
}

#[test]
fn tenant_names_that_are_empty_too_long_or_have_control_characters_are_rejected() {
    for name in ["", "a\nb", "\u{1b}[2J", &"a".repeat(256)] {
        assert_eq!(Tenant::new(name), Err(idem::message::InvalidTenant::Name));
    }
    assert_eq!(Tenant::new("ä".repeat(127)).unwrap().name().len(), 254);
}
