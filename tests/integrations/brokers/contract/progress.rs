//! P16: a long wait stops no other message, and a silent broker is neither healthy nor in the way of a stop.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use idem::Delivery;
use idem::effects::{Effect, Failed, Found, Provider};
use idem_consume::Message;
use idem_consume_tests::{Act, Kind, bill};
use sqlx::Postgres;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::stage::{World, ids, many, until};

pub(crate) async fn p16_messages_waiting_hours_for_an_external_call_do_not_block_other_messages(mut world: World) {
    const PROVIDER: Provider = Provider::keyed(Duration::from_hours(24))
        .timeout(Duration::from_secs(1))
        .lease(Duration::from_secs(2))
        .settles_within(Duration::from_hours(3));
    idem::effects::set_namespace("consumers");
    // Kafka cannot take a record back, so there the others pass within `ahead`.
    if world.setup.kind != Kind::Kafka {
        world.setup.window = 4;
    }
    world.declare().await;
    world.publish(&many("slow", 4, Act::Pay)).await;
    let pool = world.pool.clone();
    let searches = Arc::new(AtomicUsize::new(0));
    let good = many("m", 5, Act::Pay);
    let counted = Arc::clone(&searches);
    let handler = move |message: Message<Postgres>| {
        let pool = pool.clone();
        let counted = Arc::clone(&counted);
        async move {
            if message.id().starts_with("slow") {
                let charge = |_| async { Err::<(), _>(Failed::indeterminate("500")) };
                let search = |_| {
                    counted.fetch_add(1, SeqCst);
                    async { anyhow::Ok(Found::NotSeen) }
                };
                let effect = Effect::new("charge", PROVIDER, &5, charge).find(search);
                Delivery::of("billing", message.id()).effect(&pool, effect).await?;
            }
            bill(message.source(), message.id(), Act::Pay).await
        }
    };
    let stop = async {
        until("a second search for each", async || searches.load(SeqCst) >= 8).await;
        world.publish(&good).await;
        world.until_counts(good.len(), 0).await;
    };
    world.setup.consumer().run(&world.pool, stop, handler).await.unwrap();
    assert_eq!((world.effects().await, world.letters().await.len()), (ids(&good), 0));
}

pub(crate) async fn p16_an_unresponsive_broker_makes_the_consumer_unhealthy_without_delaying_shutdown(world: World) {
    world.declare().await;
    world.publish(&many("m", 1, Act::Pay)).await;
    let consumer = world.setup.consumer().grace(Duration::from_secs(1));
    let control = consumer.control();
    let stop = CancellationToken::new();
    let handler = async |message: Message<Postgres>| bill(message.source(), message.id(), Act::Pay).await;
    let steer = async {
        world.until_counts(1, 0).await;
        until("health", async || control.health().is_healthy()).await;
        world.to_broker.freeze();
        until("the stall", async || !control.health().is_healthy()).await;
        stop.cancel();
    };
    let mut running = Box::pin(consumer.run(&world.pool, stop.cancelled(), handler));
    tokio::select! {
        ended = &mut running => panic!("{ended:?}"),
        () = steer => {}
    }
    // The promise is three seconds, which the simulation checks exactly.
    timeout(Duration::from_secs(30), running).await.unwrap().unwrap();
}
