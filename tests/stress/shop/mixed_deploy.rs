//! P17: the shop of the last release runs beside today's, on one database and one broker. The deploy replaces one process
//! at a time, and is then rolled back. Each paid order has to be charged, shipped and projected once.

use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use idem_tests::examples::{outside_cargo, text};
use idem_tests::own::{MessageServer, RabbitMq};

use crate::world::{Broker, Fault, Program, World, soak};

static RELEASED: LazyLock<Program> = LazyLock::new(|| Program {
    path: released("shop-process"),
    ..Program::current()
});

/// One of this package's programs, built against the last release.
pub(crate) fn released(name: &str) -> PathBuf {
    static FOLDER: LazyLock<PathBuf> = LazyLock::new(|| {
        let mut build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/build_released.sh"));
        let output = outside_cargo(&mut build).output().unwrap();
        assert!(output.status.success(), "{}", text(&output.stderr));
        text(&output.stdout).trim().into()
    });
    FOLDER.join(name)
}

async fn deploy_and_roll_back(world: World, new: &Program) {
    let steps = [
        Fault::Deploy(0, new),
        // At least one of the two victims is old, and restarts on what the new process has migrated.
        Fault::Kill,
        Fault::Deploy(1, new),
        Fault::ProviderOutage,
        Fault::Deploy(2, new),
        // The new processes replay the old ones' dead letters, and then decline cards again. The old processes replay
        // those letters at the end.
        Fault::Replay,
        Fault::Replay,
        Fault::Deploy(0, &RELEASED),
        Fault::Deploy(1, &RELEASED),
        Fault::Deploy(2, &RELEASED),
    ];
    soak(world, &steps).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_orders_are_handled_once_while_two_releases_run_together_on_nats() {
    let world = World::start(Broker::Nats(MessageServer::nats()), RELEASED.clone()).await;
    deploy_and_roll_back(world, &Program::current()).await;
}

/// Today's shop may use the tables of the last release, but can neither alter them nor create others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_orders_are_handled_once_while_two_releases_run_on_rabbitmq_without_ddl_privileges() {
    const USER: &str = "CREATE USER restricted;
        REVOKE CREATE ON SCHEMA public FROM PUBLIC;
        GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO restricted;
        GRANT USAGE ON ALL SEQUENCES IN SCHEMA public TO restricted";
    let world = World::start(Broker::Rabbit(RabbitMq::start()), RELEASED.clone()).await;
    // Today's shop keeps its finished messages, so the owner adds that table.
    let finished = idem::internal::FinishedMessages::new(&world.pool);
    finished.migrate().await.unwrap();
    sqlx::raw_sql(USER).execute(&world.pool).await.unwrap();
    let restricted = Program {
        user: "restricted",
        ..Program::current()
    };
    deploy_and_roll_back(world, &restricted).await;
}
