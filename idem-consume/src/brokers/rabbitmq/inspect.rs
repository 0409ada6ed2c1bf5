//! Finds out a queue's settings for the doctor. AMQP cannot read a queue's arguments, but the broker refuses a
//! declaration that differs from them. Only queues that exist are declared here, so nothing changes.

use std::convert::identity;

use idem::doctor::Severity;
use idem::internal::duration::write;
use lapin::Connection;

use super::topology::{BROKERS_LIMIT, Topology, channel, find, is_missing};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::{Error, describe};
use crate::health::finding::Finding;

/// Finds out for the doctor how long and how often the queue may redeliver a message, and what could lose one.
pub(super) async fn examine(topology: &Topology) -> Result<RedeliveryInfo, Error> {
    let connection = topology.servers.connect(identity, |_: &str| ()).await;
    let connection = connection.map_err(Error::cannot("connect to RabbitMQ"))?;
    let found = find(&channel(&connection).await?, topology.queue("")?).await;

    // AMQP cannot read a queue's arguments, but the broker refuses a declaration that differs from them. So declare the
    // existing queue with the arguments that the user has stated, and trust them if that succeeds. A queue that we have
    // yet to create will get them anyway.
    let mut info = if topology.declares && is_missing(&found) {
        stated(topology)
    } else {
        found?;
        match topology.declare_main(&connection).await {
            Ok(()) => stated(topology),
            Err(error) => unconfirmed(topology, &connection, &error).await?,
        }
    };

    // Test the dead-letter queue in the same way. `Ok(false)` means that it lacks our high delivery limit.
    let has_dead = find(&channel(&connection).await?, topology.dead()?).await.is_ok();
    if has_dead && matches!(topology.declare_dead(&connection).await, Ok(false)) {
        let what = format!(
            "`{}.dead` has no `x-delivery-limit`, so unless a policy sets one, RabbitMQ 4 deletes a dead letter that \
             is fetched and requeued more than {BROKERS_LIMIT} times",
            topology.name
        );
        let remedy = "give the queue a policy with a high `delivery-limit`; or delete it while it is empty, and let \
                      `declare()` create it again";
        info.losses.push(Finding::loss(Severity::Warning, what, remedy));
    }
    Ok(info)
}

/// Describes a queue that has the arguments which the user stated.
fn stated(topology: &Topology) -> RedeliveryInfo {
    RedeliveryInfo {
        redelivery: topology.ttl,
        restarts: true,
        because: topology.ttl.map_or_else(
            || "the queue has no TTL".to_owned(),
            |ttl| format!("a TTL of {}, which starts again after each delayed attempt", write(ttl)),
        ),
        to_limit_age: Some("give the queue a TTL, and pass the same value to `Queue::ttl`"),
        delivery_limit: Some(topology.delivery_limit()),
        ..RedeliveryInfo::default()
    }
}

/// Describes a queue whose arguments are unknown, because the broker refused the stated ones with `error`.
async fn unconfirmed(topology: &Topology, connection: &Connection, error: &Error) -> Result<RedeliveryInfo, Error> {
    topology.refuse_stream(connection).await?;
    let what = format!("the broker does not confirm the queue's arguments: {}", describe(error));
    let remedy = "describe the queue with `ttl`, `delivery_limit` and `single_active_consumer`; or check by hand that \
        its TTL and delivery limit suit the handler";
    let mut info = RedeliveryInfo::unknown(what, remedy);
    if topology.stated_limit.is_none_or(|limit| limit <= BROKERS_LIMIT) && !topology.is_classic(connection).await? {
        let what = format!(
            "by default, a quorum queue of RabbitMQ 4 drops a message after {BROKERS_LIMIT} redeliveries. Each \
             restart, pause and consumer timeout during an outage counts as one. Because the messages are ordered, \
             idem cannot avoid that by publishing the message again"
        );
        let remedy = "raise the queue's `delivery-limit` with a policy, and pass the same value to `delivery_limit(…)`. \
            A classic queue has no such limit, but cannot be recognized if it has other arguments. For one, call \
            `delivery_limit(10_000)`";
        info.with_order.push(Finding::loss(Severity::Error, what, remedy));
    }
    Ok(info)
}
