//! The checks of the contract, a function each.

use idem::failures::{Filter, MAX_LETTER_BYTES};
use idem::{Backend, DeadLetters};

use super::fixture::Fixture;
use super::trial::{ATTEMPTS, Act, Call, Checked, Running, Script, Trial, count, sample};
use crate::brokers::Broker as _;
use crate::message::id::Order;

const SUCCEED: Script = |_, _| Act::Succeed;
/// Enough deliveries at once that those which hang leave room for the others.
const WIDE: usize = 16;
/// Of the first six messages, those that hang. Each has an acknowledged one behind it.
const HANGING: [usize; 3] = [0, 2, 4];
const AGAIN: &str = "the unacknowledged messages to come again";

fn require(holds: bool, otherwise: impl Into<String>) -> Checked {
    if holds { Ok(()) } else { Err(otherwise.into().into()) }
}

fn require_intact(calls: &[Call]) -> Checked {
    for Call { number, received, .. } in calls {
        require(*number < 100, "a message has an id that was not published")?;
        let sent = sample(*number);
        let is_same = received.payload() == sent.payload;
        require(is_same, format!("the payload of `{}` has changed", sent.id))?;
        for (name, value) in &sent.headers {
            let is_same = idem::decode::header(received.headers(), name) == Some(value.as_bytes());
            require(is_same, format!("the header `{name}` is missing or has changed"))?;
        }
    }
    Ok(())
}

pub(super) async fn intact<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    trial.publish((0..20).map(sample)).await?;
    // The prefetch is then 16.
    let mut running = trial.start(Order::Any, 2, SUCCEED);
    trial.publish((20..40).map(sample)).await?;
    (trial.until(&mut running, "all messages", |it| it.has_seen(0..40, 1))).await?;
    require_intact(&trial.stop(running).await?)
}

pub(super) async fn acknowledged<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    trial.publish((0..10).map(sample)).await?;
    let mut running = trial.start(Order::Any, WIDE, SUCCEED);
    (trial.until(&mut running, "all messages", |it| it.has_seen(0..10, 1))).await?;
    trial.stop(running).await?;
    require_empty(trial).await
}

/// Publishes one more message, and requires that a new consumer gets no other before it.
async fn require_empty<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    const LAST: usize = 99;
    trial.publish([sample(LAST)]).await?;
    let mut running = trial.start(Order::Any, 1, SUCCEED);
    let is_done = |it: &Running| it.has_seen([LAST], 1) && it.control.health().unsettled == 0;
    trial.until(&mut running, "a further message", is_done).await?;
    let is_alone = trial.stop(running).await?.iter().all(|call| call.number == LAST);
    require(is_alone, "an acknowledged message has come again after a stop")
}

/// Starts a consumer, and waits until it has acknowledged every other message, while the rest hang.
async fn hang<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked<Running> {
    trial.publish((0..6).map(sample)).await?;
    let mut running = trial.start(Order::Any, WIDE, |number, before| {
        let hangs = HANGING.contains(&number) && before == 0;
        if hangs { Act::Hang } else { Act::Succeed }
    });
    let is_done = |it: &Running| it.has_seen(0..6, 1) && it.control.health().unsettled == HANGING.len();
    (trial.until(&mut running, "messages behind an unsettled one", is_done)).await?;
    Ok(running)
}

/// Requires that the messages which hung arrive for this time, unchanged, and marked as redeliveries.
async fn require_return<DB: Backend>(
    trial: &Trial<'_, impl Fixture, DB>,
    mut running: Running,
    times: usize,
) -> Checked {
    (trial.until(&mut running, AGAIN, |it| it.has_seen(HANGING, times))).await?;
    let calls = trial.stop(running).await?;
    let mut again = (calls.iter()).filter(|call| HANGING.contains(&call.number) && call.act == Act::Succeed);
    let is_marked = again.all(|call| call.received.is_redelivered());
    require(is_marked, "a message that comes again claims to be a first delivery")?;
    require_intact(&calls)
}

pub(super) async fn stop<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    trial.stop(hang(trial).await?).await?;
    require_return(trial, trial.start(Order::Any, WIDE, SUCCEED), 1).await
}

pub(super) async fn drop<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    hang(trial).await?.task.shutdown().await;
    require_return(trial, trial.start(Order::Any, WIDE, SUCCEED), 1).await
}

pub(super) async fn cut<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    let running = hang(trial).await?;
    trial.in_time("the cut", trial.fixture.cut(&trial.queue)).await??;
    require_return(trial, running, 2).await
}

pub(super) async fn order<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    if !trial.fixture.broker(&trial.queue).capabilities().order {
        return Ok(());
    }
    trial.publish((0..15).map(sample)).await?;
    let first_hangs: Script = |number, _| if number == 0 { Act::Hang } else { Act::Succeed };
    let mut running = trial.start(Order::Key, WIDE, first_hangs);
    let is_done = |it: &Running| it.has_seen((0..15).filter(|&number| number == 0 || number % 3 != 0), 1);
    trial.until(&mut running, "the messages of other keys", is_done).await?;
    let mut calls = trial.stop(running).await?;
    require_order(&calls)?;
    trial.publish((15..30).map(sample)).await?;
    let mut running = trial.start(Order::Key, WIDE, SUCCEED);
    let is_done = |it: &Running| it.has_seen((0..30).filter(|&number| number >= 15 || number % 3 == 0), 1);
    trial.until(&mut running, AGAIN, is_done).await?;
    calls.extend(trial.stop(running).await?);
    require_order(&calls)
}

/// Requires that each message has succeeded only after the one before it in its key.
fn require_order(calls: &[Call]) -> Checked {
    let mut done = Vec::new();
    for Call { number, .. } in calls.iter().filter(|call| call.act == Act::Succeed) {
        let is_next = number.checked_sub(3).is_none_or(|before| done.contains(&before));
        require(is_next, format!("`sample-{number}` has overtaken a message of its key"))?;
        done.push(*number);
    }
    Ok(())
}

pub(super) async fn failure<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    trial.publish([sample(1)]).await?;
    let mut running = trial.start(Order::Any, WIDE, |number, before| match (number, before) {
        (1, 0) => Act::FailAfter(1),
        (1, _) => Act::FailAfter(5),
        _ => Act::Succeed,
    });
    (trial.until(&mut running, "a second attempt", |it| it.has_seen([1], 2))).await?;
    trial.publish((2..6).map(sample)).await?;
    let is_done = |it: &Running| it.has_seen(2..6, 1);
    (trial.until(&mut running, "messages behind a failing one", is_done)).await?;
    let (letters, own) = (DeadLetters::new(trial.pool), Filter::all().consumer(&trial.queue));
    let stored = async {
        while letters.count(&own).await? == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        Checked::Ok(())
    };
    (trial.in_time("a dead letter; a postponed message has to keep its attempt", stored)).await??;
    let calls = trial.stop(running).await?;
    let is_tried = count(&calls, 1) >= ATTEMPTS as usize;
    require(is_tried, "a message was dead-lettered before its last attempt")?;
    require_intact(&calls)?;
    require_empty(trial).await
}

pub(super) async fn oversized<DB: Backend>(trial: &Trial<'_, impl Fixture, DB>) -> Checked {
    if trial.fixture.largest_payload() <= MAX_LETTER_BYTES {
        return Ok(());
    }
    let mut large = sample(0);
    large.payload = vec![b'x'; MAX_LETTER_BYTES + 1];
    trial.publish([large.clone()]).await?;
    let mut running = trial.start(Order::Any, WIDE, |_, _| Act::Reject);
    let is_decided = |it: &Running| {
        let (is_seen, health) = (it.has_seen([0], 1), it.control.health());
        is_seen && (health.held > 0 || health.unsettled == 0)
    };
    trial.until(&mut running, "a large message", is_decided).await?;
    trial.stop(running).await?;
    let forwarded = trial.in_time("the forwarded dead letters", trial.fixture.forwarded(&trial.queue));
    if forwarded.await??.contains(&large.payload) {
        return require_empty(trial).await;
    }
    let mut running = trial.start(Order::Any, WIDE, SUCCEED);
    let what = "a dead letter that was neither stored nor forwarded to come again";
    trial.until(&mut running, what, |it| it.has_seen([0], 1)).await?;
    trial.stop(running).await.map(|_| ())
}
