//! Describes the queue to which a user has to move for an order. An existing queue cannot change its arguments.

use super::topology::{BROKERS_LIMIT, DELIVERY_LIMIT, Topology};

const MOVING: &str = "https://docs.rs/idem-sqlx/latest/idem/rabbitmq/index.html#moving-to-a-new-queue";

/// Returns the remedy for a queue that cannot keep an order. Its code keeps the calls that decide which messages the queue gets, and
/// what becomes of them.
pub(super) fn advice(topology: &Topology) -> String {
    let name = &topology.name;
    let mut calls = vec![format!("Queue::new(url, {:?})", format!("{name}-ordered"))];
    if topology.declares {
        calls.push("declare()".to_owned());
    }
    for (exchange, key) in &topology.bindings {
        calls.push(format!("bind({exchange:?}, {key:?})"));
    }
    match topology.ttl {
        Some(ttl) if ttl.subsec_millis() == 0 => calls.push(format!("ttl(Duration::from_secs({}))", ttl.as_secs())),
        Some(ttl) => calls.push(format!("ttl(Duration::from_millis({}))", ttl.as_millis())),
        None => {}
    }
    if topology.copies_letters {
        calls.push("copy_dead_letters()".to_owned());
    }
    calls.push("single_active_consumer()".to_owned());

    let stated_limit = topology.stated_limit.filter(|limit| *limit > BROKERS_LIMIT);
    let limit = stated_limit.unwrap_or(DELIVERY_LIMIT);
    if !topology.declares || limit != DELIVERY_LIMIT {
        calls.push(format!("delivery_limit({limit})"));
    }

    let how = if topology.declares {
        "read a new queue that has a single active consumer,".to_owned()
    } else {
        format!(
            "create a new queue like `{name}`, but with the arguments `{{\"x-queue-type\": \"quorum\", \
             \"x-single-active-consumer\": true, \"x-delivery-limit\": {limit}}}`, and read it"
        )
    };
    format!(
        "{how} with `{}`. Keep your calls for TLS, further servers and the prefetch. If `{name}` exists, move its bindings, producers and messages to the new \
         queue, as {MOVING} says",
        calls.join(".")
    )
}
