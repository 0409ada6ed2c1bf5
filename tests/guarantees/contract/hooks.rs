//! P18: `Workers` pass a connection from one delivery to the next only if the pool's hooks do not reset its session.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::join_all;
use idem::delivery::Workers;
use sqlx::Database as _;
use sqlx::pool::PoolOptions;

use crate::contract::*;

const MESSAGES: usize = 120;

/// How a session on this database keeps a tenant.
struct Tenancy {
    on_connect: &'static str,
    set: &'static str,
    /// Selects 1 if a tenant is set, and otherwise 0.
    is_set: &'static str,
    resets: &'static [&'static str],
}

fn tenancy() -> Tenancy {
    match Db::NAME {
        "PostgreSQL" => Tenancy {
            on_connect: "SELECT",
            set: "SET app.tenant = 'acme'",
            is_set: "SELECT count(*) WHERE current_setting('app.tenant', true) <> ''",
            resets: &["RESET ALL", "RESET app.tenant"],
        },
        "MySQL" => Tenancy {
            on_connect: "DO 0",
            set: "SET @tenant = 'acme'",
            is_set: "SELECT count(*) FROM DUAL WHERE @tenant IS NOT NULL",
            resets: &["SET @tenant = NULL"],
        },
        _ => Tenancy {
            on_connect: "CREATE TEMP TABLE tenant (name text)",
            set: "INSERT INTO tenant VALUES ('acme')",
            is_set: "SELECT min(count(*), 1) FROM tenant",
            resets: &["DELETE FROM tenant"],
        },
    }
}

/// Returns whether the session had a tenant when the body began.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn set_tenant(#[tx] tx: &mut Conn, message: u64) -> Result<bool, Fail> {
    let was_set = number(tx, tenancy().is_set).await? == 1;
    run(tx, tenancy().set).await?;
    Ok(was_set)
}

/// Drains a backlog on a pool with these hooks, and returns how many bodies found an earlier message's tenant.
async fn inherited_tenants(hooks: impl FnOnce(PoolOptions<Db>) -> PoolOptions<Db>) -> usize {
    let test = Test::new(1).await;
    let options = test.fixture.options(4);
    let options = options.after_connect(|conn, _| Box::pin(run(conn, tenancy().on_connect)));
    let pool = hooks(options).connect(&test.fixture.url).await.unwrap();
    let workers = Workers::with_quota(&pool, 1, Some(1));
    let outcomes = join_all((0..MESSAGES).map(|message| set_tenant(workers.clone(), message as u64))).await;
    let has_inherited = |outcome: Result<Outcome<bool>, Fail>| usize::from(outcome.unwrap().value().unwrap());
    outcomes.into_iter().map(has_inherited).sum()
}

#[tokio::test]
async fn p18_no_handler_inherits_a_tenant_if_the_pool_resets_sessions_after_their_release() {
    for reset in tenancy().resets {
        let hook = |options: PoolOptions<Db>| {
            options.after_release(|conn, _| Box::pin(async { run(conn, *reset).await.map(|()| true) }))
        };
        assert_eq!(inherited_tenants(hook).await, 0, "{reset}");
    }
}

#[tokio::test]
async fn p18_no_handler_inherits_a_tenant_if_the_pool_resets_sessions_before_their_checkout() {
    for reset in tenancy().resets {
        let hook = |options: PoolOptions<Db>| {
            options.before_acquire(|conn, _| Box::pin(async { run(conn, *reset).await.map(|()| true) }))
        };
        assert_eq!(inherited_tenants(hook).await, 0, "{reset}");
    }
}

#[tokio::test]
async fn p18_no_handler_inherits_a_tenant_if_the_pool_closes_each_released_connection() {
    let hook = |options: PoolOptions<Db>| options.after_release(|_, _| Box::pin(async { Ok(false) }));
    assert_eq!(inherited_tenants(hook).await, 0);
}

#[db::only_on(postgres, mysql)]
#[tokio::test]
async fn workers_pass_connections_on_if_the_pools_hooks_run_no_statement() {
    let releases = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&releases);
    let count = |options: PoolOptions<Db>| {
        options.after_release(move |_, _| {
            counter.fetch_add(1, Relaxed);
            Box::pin(async { Ok(true) })
        })
    };
    inherited_tenants(count).await;
    assert!(releases.load(Relaxed) < MESSAGES / 2, "{releases:?}");
}
