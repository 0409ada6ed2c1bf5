//! P17: the shop of the last release is stopped with work in progress, and today's takes over its database and its broker. Each paid
//! order has to be charged, shipped and projected once.

use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use idem::inbox::Queue;
use idem_tests::consuming::until;
use idem_tests::examples::{outside_cargo, text};
use idem_tests::own::{MessageServer, RabbitMq};
use sqlx::PgPool;

use crate::world::{Broker, Fault, Program, World, soak};

/// The shop, built against the last release.
static RELEASED: LazyLock<Program> = LazyLock::new(|| {
    let mut build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/build_released.sh"));
    let output = outside_cargo(&mut build).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    Program {
        path: Path::new(text(&output.stdout).trim()).join("shop-process"),
        ..Program::current()
    }
});

/// Upgrades the inbox, as soon as the processes that were killed no longer count as running.
pub(crate) async fn upgrade_inbox(pool: &PgPool) {
    until("the upgrade", async || match Queue::new(pool, "any").upgrade().await {
        Err(idem::Error::Unfit { .. }) => false,
        upgraded => upgraded.map(|()| true).unwrap(),
    })
    .await;
}

async fn upgrade(world: World, new: &Program) {
    let steps = [
        Fault::Kill,
        Fault::ProviderOutage,
        Fault::Upgrade(new),
        // The new processes replay the old ones' dead letters.
        Fault::Replay,
        Fault::Kill,
    ];
    soak(world, &steps).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_orders_are_handled_once_across_an_upgrade_on_nats() {
    let world = World::start(Broker::Nats(MessageServer::nats()), RELEASED.clone()).await;
    upgrade(world, &Program::current()).await;
}

/// Today's shop may use the tables of the last release, but can neither alter them nor create others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_orders_are_handled_once_across_an_upgrade_on_rabbitmq_without_ddl_privileges() {
    const USER: &str = "CREATE USER restricted;
        REVOKE CREATE ON SCHEMA public FROM PUBLIC;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO restricted;
        GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO restricted";
    let world = World::start(Broker::Rabbit(RabbitMq::start()), RELEASED.clone()).await;
    sqlx::raw_sql(USER).execute(&world.pool).await.unwrap();
    let restricted = Program {
        user: "restricted",
        ..Program::current()
    };
    upgrade(world, &restricted).await;
}
