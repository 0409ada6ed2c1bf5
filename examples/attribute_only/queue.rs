//! The loop. It acknowledges a message only once it is booked or stored as rejected.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use async_nats::jetstream::consumer::{PullConsumer, pull};
use async_nats::jetstream::{AckKind, Context, stream};
use futures_util::TryStreamExt as _;
use idem::Outcome;
use sqlx::PgPool;

use crate::accounts;
use crate::billing::{Payment, book};

const SUBJECT: &str = "payments.received";

/// How long the broker waits before it delivers a failed message again.
const BACKOFF: Duration = Duration::from_secs(1);

/// How often a message is tried if its error is not transient. Its account may be about to be created, for example.
const DELIVERIES: i64 = 5;

pub(crate) async fn declare(nats: &Context) -> anyhow::Result<PullConsumer> {
    let stream = stream::Config {
        name: "payments".to_owned(),
        subjects: vec![SUBJECT.to_owned()],
        // This is the handler's `redelivery`.
        max_age: Duration::from_hours(3 * 24),
        ..stream::Config::default()
    };
    let consumer = pull::Config {
        durable_name: Some("billing".to_owned()),
        ..pull::Config::default()
    };
    let stream = nats.get_or_create_stream(stream).await?;
    Ok(stream.get_or_create_consumer("billing", consumer).await?)
}

pub(crate) async fn publish(nats: &Context, payment: &Payment) -> anyhow::Result<()> {
    let confirmation = nats.publish(SUBJECT, serde_json::to_vec(payment)?.into()).await?;
    confirmation.await?;
    Ok(())
}

pub(crate) async fn consume(consumer: &PullConsumer, pool: &PgPool) -> anyhow::Result<()> {
    let mut messages = consumer.stream().max_messages_per_batch(10).messages().await?;
    while let Some(message) = messages.try_next().await? {
        let deliveries = message.info().map_err(|error| anyhow!(error))?.delivered;
        let answer = settle(pool, &message.payload, deliveries).await;
        message.ack_with(answer).await.map_err(|error| anyhow!(error))?;
    }
    bail!("the broker has ended the subscription")
}

/// Handles a message, and returns the answer for the broker.
async fn settle(pool: &PgPool, payload: &[u8], deliveries: i64) -> AckKind {
    let Err(error) = handle(pool, payload).await else {
        return AckKind::Ack;
    };
    // `anyhow::Error` does not implement `Error`, but dereferences to one.
    if idem::is_transient(&*error) || deliveries < DELIVERIES {
        println!("to be retried: {error:#}");
        return AckKind::Nak(Some(BACKOFF));
    }
    match accounts::reject(pool, payload, &format!("{error:#}")).await {
        Ok(()) => {
            println!("rejected: {error:#}");
            AckKind::Ack
        }
        Err(failure) => {
            println!("to be retried, since it could not be rejected: {failure}");
            AckKind::Nak(Some(BACKOFF))
        }
    }
}

async fn handle(pool: &PgPool, payload: &[u8]) -> anyhow::Result<()> {
    let payment: Payment = serde_json::from_slice(payload).context("this is not a payment")?;
    match book(pool, &payment).await? {
        Outcome::Processed(balance) => println!("booked {:?}: the balance is {balance}", payment.id),
        _ => println!("skipped {:?}: it is booked already", payment.id),
    }
    Ok(())
}
