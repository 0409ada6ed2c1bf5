//! Three processes of the shop, under faults. Each paid order has to be charged, shipped and projected once.
//!
//! ```sh
//! IDEM_ORDERS=200000 IDEM_SEED=2 ./test.sh cargo test --release -p idem-shop-tests -- soak --nocapture --test-threads=1
//! ```

use idem_tests::own::{MessageServer, RabbitMq};

use crate::world::{Broker, Fault, Program, World, soak};

const FAULTS: [Fault<'_>; 7] = [
    Fault::Kill,
    Fault::ProviderOutage,
    Fault::CrashDatabase,
    Fault::Replay,
    Fault::Freeze,
    Fault::RestartBroker,
    Fault::Stop,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_orders_are_handled_once_under_faults_on_nats() {
    soak(
        World::start(Broker::Nats(MessageServer::nats()), Program::current()).await,
        &FAULTS,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_orders_are_handled_once_under_faults_on_rabbitmq() {
    soak(
        World::start(Broker::Rabbit(RabbitMq::start()), Program::current()).await,
        &FAULTS,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_orders_are_handled_once_under_faults_on_the_inbox() {
    soak(World::start(Broker::Inbox(None), Program::current()).await, &FAULTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_orders_are_handled_once_under_faults_on_nats_with_an_inbox() {
    let broker = Broker::Inbox(Some(MessageServer::nats()));
    soak(World::start(broker, Program::current()).await, &FAULTS).await;
}

/// Rolls from the shop to a version with one more handler, and back.
async fn roll_forward_and_back(broker: Broker) {
    let old = &Program::current();
    let new = &Program {
        audits: true,
        ..Program::current()
    };
    let steps = [
        Fault::Deploy(0, new),
        Fault::Freeze,
        Fault::Kill,
        Fault::Deploy(1, new),
        Fault::CrashDatabase,
        Fault::Deploy(2, new),
        Fault::Deploy(0, old),
        Fault::RestartBroker,
        Fault::Deploy(1, old),
        Fault::Kill,
        Fault::ProviderOutage,
        Fault::AwaitAudit,
        Fault::Deploy(2, old),
        Fault::Stop,
    ];
    soak(World::start(broker, old.clone()).await, &steps).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_orders_are_handled_once_through_a_deploy_and_a_rollback_on_nats() {
    roll_forward_and_back(Broker::Nats(MessageServer::nats())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_orders_are_handled_once_through_a_deploy_and_a_rollback_on_the_inbox() {
    roll_forward_and_back(Broker::Inbox(None)).await;
}
