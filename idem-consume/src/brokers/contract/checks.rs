//! The checks that a custom broker has to pass, one function for each.

use idem::failures::{Filter, MAX_LETTER_BYTES};
use idem::{Backend, DeadLetters};

use super::fixture::Fixture;
use super::trial::{ATTEMPTS, Act, CheckResult, ClosureCall, RunningConsumer, Script, Trial, count, sample};
use crate::brokers::Broker as _;
use crate::message::order::Order;

const SUCCEED: Script = |_, _| Act::Succeed;
/// A concurrency limit that leaves room for other messages while some hang.
const WIDE: usize = 16;
/// The numbers of the messages that hang, among the first six. Each is followed by a message that is acknowledged.
const HANGING: [usize; 3] = [0, 2, 4];
/// What several checks wait for, as their timeout error words it.
const AGAIN: &str = "the unacknowledged messages to come again";

fn require(holds: bool, otherwise: impl Into<String>) -> CheckResult {
    if holds { Ok(()) } else { Err(otherwise.into().into()) }
}

/// Requires that each received message has the payload and headers that were published.
fn require_intact(calls: &[ClosureCall]) -> CheckResult {
    for ClosureCall { number, received, .. } in calls {
        require(*number < 100, "a message has an id that was not published")?;
        let sent = sample(*number);
        let is_same = received.payload() == sent.payload;
        require(is_same, format!("the payload of `{}` has changed", sent.id))?;
        for (name, value) in &sent.headers {
            let is_same = idem::internal::decode::header(received.headers(), name) == Some(value.as_bytes());
            require(is_same, format!("the header `{name}` is missing or has changed"))?;
        }
    }
    Ok(())
}

pub(super) async fn intact<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    trial.publish((0..20).map(sample)).await?;
    // Use a concurrency limit of 2, which gives a prefetch of 16. More messages than that are waiting, so the broker
    // has to deliver more as the first ones are acknowledged.
    let mut running = trial.start(Order::Any, 2, SUCCEED);
    trial.publish((20..40).map(sample)).await?;
    trial
        .until(&mut running, "all messages", |consumer| consumer.has_seen(0..40, 1))
        .await?;
    require_intact(&trial.stop(running).await?)
}

pub(super) async fn acknowledged<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    trial.publish((0..10).map(sample)).await?;
    let mut running = trial.start(Order::Any, WIDE, SUCCEED);
    trial
        .until(&mut running, "all messages", |consumer| consumer.has_seen(0..10, 1))
        .await?;
    trial.stop(running).await?;
    require_empty(trial).await
}

/// Requires that the queue is empty: publishes one more message, and checks that a new consumer gets only that one.
async fn require_empty<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    const LAST: usize = 99;
    trial.publish([sample(LAST)]).await?;
    let mut running = trial.start(Order::Any, 1, SUCCEED);
    let is_done = |consumer: &RunningConsumer| consumer.has_seen([LAST], 1) && consumer.control.health().unsettled == 0;
    trial.until(&mut running, "a further message", is_done).await?;
    let is_alone = trial.stop(running).await?.iter().all(|call| call.number == LAST);
    require(is_alone, "an acknowledged message has come again after a stop")
}

/// Publishes six messages, and starts a consumer in which the `HANGING` ones hang. Returns once the other three are
/// acknowledged.
async fn hang<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult<RunningConsumer> {
    trial.publish((0..6).map(sample)).await?;
    let mut running = trial.start(Order::Any, WIDE, |number, before| {
        let hangs = HANGING.contains(&number) && before == 0;
        if hangs { Act::Hang } else { Act::Succeed }
    });
    let is_done =
        |consumer: &RunningConsumer| consumer.has_seen(0..6, 1) && consumer.control.health().unsettled == HANGING.len();
    trial
        .until(&mut running, "messages behind an unsettled one", is_done)
        .await?;
    Ok(running)
}

/// Waits until `running` has seen each `HANGING` message `times` times. Requires that the redeliveries are unchanged,
/// and flagged as redeliveries.
async fn require_return<DB: Backend>(
    trial: &Trial<'_, impl Fixture, DB>,
    mut running: RunningConsumer,
    times: usize,
) -> CheckResult {
    trial
        .until(&mut running, AGAIN, |consumer| consumer.has_seen(HANGING, times))
        .await?;
    let calls = trial.stop(running).await?;
    let mut again = calls
        .iter()
        .filter(|call| HANGING.contains(&call.number) && call.act == Act::Succeed);
    let is_marked = again.all(|call| call.received.is_redelivered());
    require(is_marked, "a message that comes again claims to be a first delivery")?;
    require_intact(&calls)
}

pub(super) async fn stop<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    trial.stop(hang(trial).await?).await?;
    require_return(trial, trial.start(Order::Any, WIDE, SUCCEED), 1).await
}

pub(super) async fn drop<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    hang(trial).await?.task.shutdown().await;
    require_return(trial, trial.start(Order::Any, WIDE, SUCCEED), 1).await
}

pub(super) async fn cut<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    let running = hang(trial).await?;
    trial.in_time("the cut", trial.fixture.cut(&trial.queue)).await??;
    require_return(trial, running, 2).await
}

/// Checks that the messages of a key succeed in order, even across a restart. Message `n` has the key `n % 3`. A broker
/// that promises no order passes at once.
pub(super) async fn order<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    if !trial.fixture.broker(&trial.queue).capabilities().order {
        return Ok(());
    }

    // Let message 0 hang. The later messages of its key must wait, while the other two keys finish.
    trial.publish((0..15).map(sample)).await?;
    let first_hangs: Script = |number, _| if number == 0 { Act::Hang } else { Act::Succeed };
    let mut running = trial.start(Order::Key, WIDE, first_hangs);
    let is_done =
        |consumer: &RunningConsumer| consumer.has_seen((0..15).filter(|&number| number == 0 || number % 3 != 0), 1);
    trial
        .until(&mut running, "the messages of other ordering keys", is_done)
        .await?;
    let mut calls = trial.stop(running).await?;
    require_order(&calls)?;

    // Publish more, and restart. The messages that were held up must come again, ahead of the new ones of their key.
    trial.publish((15..30).map(sample)).await?;
    let mut running = trial.start(Order::Key, WIDE, SUCCEED);
    let is_done =
        |consumer: &RunningConsumer| consumer.has_seen((0..30).filter(|&number| number >= 15 || number % 3 == 0), 1);
    trial.until(&mut running, AGAIN, is_done).await?;
    calls.extend(trial.stop(running).await?);
    require_order(&calls)
}

/// Requires that each message succeeded only after the previous message with its key. The samples cycle through three
/// keys.
fn require_order(calls: &[ClosureCall]) -> CheckResult {
    let mut done = Vec::new();
    for ClosureCall { number, .. } in calls.iter().filter(|call| call.act == Act::Succeed) {
        let is_next = number.checked_sub(3).is_none_or(|before| done.contains(&before));
        require(
            is_next,
            format!("`sample-{number}` has overtaken a message of its ordering key"),
        )?;
        done.push(*number);
    }
    Ok(())
}

/// Checks that a failing message is retried without holding up later ones, and becomes a dead letter only after all its
/// attempts.
pub(super) async fn failure<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    trial.publish([sample(1)]).await?;

    // Message 1 always fails; `before` counts its earlier calls. The first call fails at once. Later ones fail only
    // after message 5 has arrived, so message 1 is still unfinished while the others are delivered.
    let mut running = trial.start(Order::Any, WIDE, |number, before| match (number, before) {
        (1, 0) => Act::FailAfter(1),
        (1, _) => Act::FailAfter(5),
        _ => Act::Succeed,
    });
    trial
        .until(&mut running, "a second attempt", |consumer| consumer.has_seen([1], 2))
        .await?;
    trial.publish((2..6).map(sample)).await?;
    let is_done = |consumer: &RunningConsumer| consumer.has_seen(2..6, 1);
    trial
        .until(&mut running, "messages behind a failing one", is_done)
        .await?;

    // Wait until message 1 has used up its attempts.
    let letters = DeadLetters::new(trial.pool);
    let own = Filter::all().consumer(&trial.queue);
    let stored = async {
        while letters.count(&own).await? == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        CheckResult::Ok(())
    };
    trial
        .in_time("a dead letter; a postponed message has to keep its attempt", stored)
        .await??;

    let calls = trial.stop(running).await?;
    let is_tried = count(&calls, 1) >= ATTEMPTS as usize;
    require(is_tried, "a message was dead-lettered before its last attempt")?;
    require_intact(&calls)?;

    // Nothing may come again, not even the dead-lettered message.
    require_empty(trial).await
}

/// Checks that a rejected message which is too large for the table of dead letters is not lost: the broker has to
/// forward it to its own dead-letter destination, or deliver it again. A broker that carries no such message passes.
pub(super) async fn oversized<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> CheckResult {
    if trial.fixture.largest_payload() <= MAX_LETTER_BYTES {
        return Ok(());
    }
    let mut large = sample(0);
    large.payload = vec![b'x'; MAX_LETTER_BYTES + 1];
    trial.publish([large.clone()]).await?;
    let mut running = trial.start(Order::Any, WIDE, |_, _| Act::Reject);

    // Wait until the consumer has either let go of the message, or holds it because it cannot store the dead letter.
    let is_decided = |consumer: &RunningConsumer| {
        let is_seen = consumer.has_seen([0], 1);
        let health = consumer.control.health();
        is_seen && (health.held > 0 || health.unsettled == 0)
    };
    trial.until(&mut running, "a large message", is_decided).await?;
    trial.stop(running).await?;

    let forwarded = trial.in_time("the forwarded dead letters", trial.fixture.forwarded(&trial.queue));
    if forwarded.await??.contains(&large.payload) {
        return require_empty(trial).await;
    }

    // The message was not forwarded, so a new consumer has to receive it.
    let mut running = trial.start(Order::Any, WIDE, SUCCEED);
    let what = "a dead letter that was neither stored nor forwarded to come again";
    trial
        .until(&mut running, what, |consumer| consumer.has_seen([0], 1))
        .await?;
    trial.stop(running).await.map(|_| ())
}
