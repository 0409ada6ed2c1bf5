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
async fn p1_on_nats() {
    soak(
        World::start(Broker::Nats(MessageServer::nats()), Program::current()).await,
        &FAULTS,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_on_rabbitmq() {
    soak(
        World::start(Broker::Rabbit(RabbitMq::start()), Program::current()).await,
        &FAULTS,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_on_the_inbox() {
    soak(World::start(Broker::Inbox(None), Program::current()).await, &FAULTS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_on_the_inbox_behind_nats() {
    let broker = Broker::Inbox(Some(MessageServer::nats()));
    soak(World::start(broker, Program::current()).await, &FAULTS).await;
}
