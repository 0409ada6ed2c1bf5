//! Finds out a queue's settings for the doctor. AMQP cannot read a queue's arguments, but the broker refuses a
//! declaration that differs from them. Only queues that exist are declared here, so nothing changes.

use std::convert::identity;

use idem::doctor::Severity;
use idem::internal::duration::write;
use lapin::Connection;

use super::arguments::Arguments;
use super::successor;
use super::topology::{BROKERS_LIMIT, Topology, channel, find, is_missing};
use crate::consumer::doctor::{RedeliveryInfo, allows_handovers};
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
        allows_handovers: allows_handovers(Some(topology.delivery_limit()), topology.ttl),
        ..RedeliveryInfo::default()
    }
}

/// Describes a queue of the user's own, for which the broker has refused our declaration with `error`.
///
/// Its arguments only count for an order. A policy may give it a TTL that we cannot see, so its redelivery window stays unknown.
async fn unconfirmed(topology: &Topology, connection: &Connection, error: &Error) -> Result<RedeliveryInfo, Error> {
    topology.refuse_stream(connection).await?;
    let what = format!("the broker does not confirm the queue's arguments: {}", describe(error));
    let remedy = "describe the queue with `ttl`, `delivery_limit` and `single_active_consumer`; or check by hand that \
        its TTL and delivery limit suit the handler";
    let mut info = RedeliveryInfo::unknown(what, remedy);

    let arguments = Arguments::find(topology, connection).await;
    let limit = delivery_limit(topology, arguments.as_ref());
    if topology.is_single
        && arguments
            .as_ref()
            .is_some_and(|found| !found.has_single_active_consumer())
    {
        info.with_order.push(without_single_active_consumer(topology));
    }
    if limit.is_some_and(|limit| limit <= BROKERS_LIMIT) {
        info.with_order.push(with_low_limit(topology, arguments.as_ref()));
    }
    let ttl = arguments
        .as_ref()
        .and_then(Arguments::ttl)
        .into_iter()
        .chain(topology.ttl)
        .min();
    info.allows_handovers = allows_handovers(limit, ttl) && !arguments.is_some_and(|found| found.limits_length());
    Ok(info)
}

/// Returns the delivery limit that is in force, or `None` for a classic queue. RabbitMQ takes the lower of the argument and the policy,
/// for which the stated limit stands.
fn delivery_limit(topology: &Topology, arguments: Option<&Arguments>) -> Option<u32> {
    if arguments.is_some_and(Arguments::is_classic) {
        return None;
    }
    let known = [arguments.and_then(Arguments::delivery_limit), topology.stated_limit];
    Some(known.into_iter().flatten().min().unwrap_or(BROKERS_LIMIT))
}

fn without_single_active_consumer(topology: &Topology) -> Finding {
    let what = format!(
        "the program calls `single_active_consumer()`, but the queue `{}` has no single active consumer. RabbitMQ deals its \
         messages out to all replicas, so they lose their order",
        topology.name
    );
    Finding::new(Severity::Error, "order", what, &successor::advice(topology))
}

fn with_low_limit(topology: &Topology, arguments: Option<&Arguments>) -> Finding {
    const WHY: &str = "Each restart, pause and consumer timeout during an outage counts as one. Because the messages are \
        ordered, idem cannot avoid that by publishing the message again";

    let argument = arguments.and_then(Arguments::delivery_limit);
    if let Some(limit) = argument.filter(|limit| *limit <= BROKERS_LIMIT) {
        let what = format!(
            "the queue `{}` has the argument `x-delivery-limit = {limit}`, which no policy can raise, so it drops a message after \
             {limit} redeliveries. {WHY}",
            topology.name
        );
        return Finding::loss(Severity::Error, what, &successor::advice(topology));
    }

    let what = match topology.stated_limit {
        Some(limit) => {
            format!("according to `delivery_limit`, the queue drops a message after {limit} redeliveries. {WHY}")
        }
        None => format!(
            "by default, a quorum queue of RabbitMQ 4 drops a message after {BROKERS_LIMIT} redeliveries. {WHY}"
        ),
    };
    let mut remedy =
        "raise the queue's `delivery-limit` to 10,000 with a policy, and then call `.delivery_limit(10_000)`"
            .to_owned();
    if arguments.is_none() {
        remedy += ". idem could not read the queue's arguments, because the user lacks the permission `configure` or they are too \
            long, so check them with \
            `rabbitmqctl list_queues name type arguments`. A policy cannot raise a low `x-delivery-limit`, and a classic queue needs \
            no policy";
    }
    Finding::loss(Severity::Error, what, &remedy)
}
