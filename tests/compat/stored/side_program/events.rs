//! Events of the outbox in each state, with each kind of derived id.

use std::sync::Mutex;
use std::time::SystemTime;

use idem::outbox::{Outgoing, PublishError, Publisher, Relay};
use idem::{Claimed, Delivery, Event, Outbox};
use sqlx::Pool;

use crate::program::Db;
use crate::side_program::CENTURY;

/// Keeps the events that it takes.
#[derive(Default)]
pub(crate) struct Broker {
    refuses: Option<&'static str>,
    pub(crate) taken: Mutex<Vec<Outgoing>>,
}

impl Publisher for Broker {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        if self.refuses == Some(event.name()) {
            return Err(PublishError::refused("no route"));
        }
        self.taken.lock().unwrap().push(event.clone());
        Ok(())
    }
}

/// A relay for which no event is too old, and no refused one is due again.
pub(crate) fn relay<'b, DB: Db>(pool: &Pool<DB>, broker: &'b Broker) -> Relay<DB, &'b Broker> {
    let relay = Outbox::new(pool).relay(broker).max_age(CENTURY);
    relay.keep_sent(CENTURY).backoff(CENTURY, CENTURY)
}

async fn publish<DB: Db>(pool: &Pool<DB>, delivery: Delivery<'_>, events: Vec<Event>) {
    let Claimed::Fresh(mut claim) = delivery.claim(pool).await.unwrap() else {
        panic!("the message is new");
    };
    for event in events {
        claim.publish(event).unwrap();
    }
    claim.commit().await.unwrap();
}

pub(crate) async fn write<DB: Db>(pool: &Pool<DB>) {
    Outbox::new(pool).migrate().await.unwrap();
    for (name, refuses, attempts) in [("sent", false, 1), ("dead", true, 1), ("refused", true, 2)] {
        publish(pool, Delivery::of("events", name), vec![Event::new(name, &0).key(name)]).await;
        let broker = Broker {
            refuses: refuses.then_some(name),
            ..Broker::default()
        };
        relay(pool, &broker).attempts(attempts).flush().await.unwrap();
    }
    let of_order = |number: u8| Event::new("shipped", &number).key(("order", 1));
    let bytes = Event::bytes("label", "image/png", [0, 255]).topic("labels");
    let events = vec![
        of_order(1),
        of_order(2),
        bytes.header("tenant", "acmé").correlation("request-1"),
        Event::new("later", &0).not_before(SystemTime::UNIX_EPOCH + 2 * CENTURY),
    ];
    publish(pool, Delivery::of("events", "evt-1"), events).await;
    publish(pool, Delivery::of("events", "order-1").version(7), vec![of_order(3)]).await;
    let action = Delivery::with_business_key("events", "evt-2", ("order", 1));
    publish(pool, action, vec![of_order(4)]).await;
    let mut own = pool.begin().await.unwrap();
    idem::publish(&mut own, of_order(5).id_from(("job", 1))).await.unwrap();
    own.commit().await.unwrap();
}
