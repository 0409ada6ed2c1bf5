//! What a process does with a delivery.

use super::state::{Broker, Delivery, Message, Row, Run};
use super::{Action, Body, Id, LIMIT, Mutation, State, Step, World};

pub(super) fn possible(world: &World, state: &State, id: Id, actions: &mut Vec<Action>) {
    let message = &state.messages[id.0];
    let Some(delivery) = message.deliveries[id.1] else {
        if message.broker != Broker::Acknowledged && (!world.prompt || message.tasks == [0, 0]) {
            actions.extend((0..world.processes).map(|process| Action::Deliver(id, process)));
        }
        return;
    };
    let waits = match delivery.step {
        Step::Enter | Step::Lock => state.deliveries().any(|other| excludes(world, *other, delivery)),
        Step::GiveUp => message.is_held(),
        _ => false,
    };
    if !waits {
        actions.push(Action::Go(id, delivery.step));
    }
    if delivery.step == Step::Clear && delivery.has_token && !delivery.is_suspect {
        actions.push(Action::KeepRow(id));
    }
    if delivery.step == Step::Acknowledge {
        actions.push(Action::LoseAcknowledgement(id));
    } else if state.outages < world.outages {
        actions.push(Action::Interrupt(id));
        let writes_token = delivery.step == Step::Announce && message.row.run.is_none() && !message.is_claimed();
        if writes_token {
            actions.push(Action::LoseToken(id));
        }
        if delivery.step == Step::Body {
            actions.push(Action::Outage(id));
        }
    }
}

/// Whether `other` keeps `waiter` from taking the lock.
fn excludes(world: &World, other: Delivery, waiter: Delivery) -> bool {
    let holds = match other.step {
        Step::Count => !world.has(Mutation::CountBeforeLock),
        Step::Announce | Step::Claim | Step::Body | Step::GiveUp => true,
        Step::RecordFailure | Step::RecordOutage | Step::GiveBack | Step::Clear => {
            !world.has(Mutation::UnlockBeforeEnd)
        }
        _ => false,
    };
    let is_exclusive = (other.is_suspect || waiter.is_suspect) && !world.has(Mutation::CompanyCounts);
    holds && is_exclusive && other.process == waiter.process
}

pub(super) fn go_on(world: &World, state: &mut State, (number, copy): Id) {
    let message = &mut state.messages[number];
    let Some(mut delivery) = message.deliveries[copy] else {
        return;
    };
    let body = world.messages[number];
    if delivery.step == Step::Body && body == Body::Poison {
        state.deaths += 1;
        state.kill(delivery.process);
    } else if let Some(step) = take_step(world, message, body, copy, &mut delivery) {
        message.deliveries[copy] = Some(Delivery { step, ..delivery });
    } else {
        message.end(copy, Run::Forgotten);
    }
}

/// Returns the next step, unless the delivery is over.
fn take_step(world: &World, message: &mut Message, body: Body, copy: usize, delivery: &mut Delivery) -> Option<Step> {
    let counts_first = world.has(Mutation::CountBeforeLock);
    match delivery.step {
        Step::Enter => Some(Step::Announce),
        Step::Announce => Some(announce(world, message, copy, delivery)),
        Step::Lock if delivery.is_suspect && !counts_first => {
            delivery.has_token = true;
            Some(Step::Count)
        }
        Step::Lock => Some(Step::Claim),
        // Nobody ever sees this count: it is rolled back, or deleted after a success.
        Step::Count if world.has(Mutation::CountAfterBegin) => Some(Step::Claim),
        Step::Count => {
            delivery.has_token = true;
            if !message.is_claimed() {
                message.row.crashes += 1;
                message.row.run = Some(Run::Live(copy));
            }
            Some(if counts_first { Step::Lock } else { Step::Claim })
        }
        Step::Claim if message.is_claimed() => Some(Step::Clear),
        Step::Claim if message.is_held() => Some(Step::GiveBack),
        Step::Claim => Some(Step::Body),
        Step::Body if body == Body::Failing => {
            message.errors = LIMIT.min(message.errors + 1);
            Some(Step::RecordFailure)
        }
        Step::Body => {
            message.done = true;
            Some(Step::Clear)
        }
        Step::RecordFailure | Step::RecordOutage if message.is_claimed() => None,
        Step::RecordFailure | Step::RecordOutage => {
            delivery.has_token = false;
            let failed = delivery.step == Step::RecordFailure;
            let failures = LIMIT.min(message.row.failures + i8::from(failed));
            message.row = Row {
                failures,
                ..Row::default()
            };
            if failed && failures == LIMIT {
                Some(Step::GiveUp)
            } else {
                None
            }
        }
        Step::GiveBack if world.has(Mutation::NoGiveBack) || world.has(Mutation::CountAfterBegin) => None,
        Step::GiveBack => {
            if !delivery.is_suspect {
                message.row.run.take_if(|run| *run == Run::Live(copy));
            } else if message.row.crashes > 0 || world.has(Mutation::UnguardedGiveBack) && !message.is_claimed() {
                message.row.crashes -= 1;
            }
            None
        }
        Step::Clear if !delivery.has_token => Some(Step::Acknowledge),
        Step::Clear => {
            delivery.has_token = false;
            message.row = Row::default();
            Some(Step::Acknowledge)
        }
        Step::GiveUp => {
            message.given_up |= !message.done || world.has(Mutation::CountDecides);
            message.row = Row::default();
            Some(Step::Acknowledge)
        }
        Step::Acknowledge => {
            message.broker = Broker::Acknowledged;
            None
        }
    }
}

fn announce(world: &World, message: &mut Message, copy: usize, delivery: &mut Delivery) -> Step {
    if world.has(Mutation::CountDecides) {
        message.row.crashes += 1;
        return if message.row.crashes > LIMIT {
            Step::GiveUp
        } else {
            Step::Claim
        };
    }
    if message.is_claimed() {
        return Step::Claim;
    }
    let known_to = match message.row.run {
        None => {
            message.row.run = Some(Run::Live(copy));
            delivery.has_token = true;
            return Step::Claim;
        }
        Some(Run::Live(owner)) => message.deliveries[owner].map(|other| other.process),
        Some(Run::Remembered(process)) => Some(process),
        Some(Run::Forgotten) => None,
    };
    if known_to == Some(delivery.process) && !world.has(Mutation::NoMemory) {
        return Step::Claim;
    }
    if message.row.crashes >= LIMIT {
        return Step::GiveUp;
    }
    delivery.is_suspect = true;
    if world.has(Mutation::CountBeforeLock) {
        Step::Count
    } else {
        Step::Lock
    }
}

/// Ends a delivery without telling the database. If it has a token, a task does that later.
pub(super) fn interrupt(world: &World, message: &mut Message, copy: usize) {
    let Some(delivery) = message.deliveries[copy] else {
        return;
    };
    if delivery.has_token && delivery.step != Step::Clear && !world.has(Mutation::NoLateEnd) {
        message.tasks[usize::from(delivery.process)] += 1;
    }
    message.end(copy, Run::Remembered(delivery.process));
}
