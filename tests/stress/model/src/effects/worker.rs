//! The steps of a delivery.

use super::next::{Next, asks_find, has_find, is_for_other_payload, next};
use super::provider::Key;
use super::state::{Event, Phase, Row, Step, Worker};
use super::{Action, Change, DELAY, Find, Mutation, Outcome, SETTLE, State, World};

pub(super) fn possible(world: World, state: &State, actions: &mut Vec<Action>) {
    let may_call = state.calls < world.calls;
    for (who, worker) in state.workers.iter().enumerate() {
        let is_in_time = worker.lease > 0 && (!world.is_keyed || worker.window > 0);
        let is_polled = is_in_time || world.lacks(Mutation::OneLook);
        match worker.step {
            Step::Idle if may_call || state.row.is_some() => {
                actions.push(Action::Start(who));
                if matches!(world.change, Some(Change::Find | Change::Payload)) {
                    actions.push(Action::StartChanged(who));
                }
            }
            Step::Decide(row) => {
                actions.push(Action::Decide(who));
                if asks_find(world, *worker, row) {
                    actions.push(Action::FindFails(who));
                    if state.keys[usize::from(row.key)].hidden_for.is_none() {
                        actions.push(Action::FindNever(who));
                    }
                }
            }
            Step::Take if may_call => actions.push(Action::Take(who)),
            Step::Send if is_polled => actions.push(Action::Send(who)),
            Step::Send => actions.push(Action::NeverPoll(who)),
            Step::Wait(_) if is_polled => actions.extend(Outcome::ALL.map(|outcome| Action::Answer(who, outcome))),
            Step::Release(_) => actions.push(Action::Release(who)),
            Step::Finish => actions.push(Action::Finish(who)),
            Step::Commit => actions.push(Action::Commit(who)),
            Step::Idle | Step::Take | Step::Wait(_) => {}
        }
        if matches!(worker.step, Step::Send | Step::Wait(_)) {
            actions.push(Action::TimeOut(who));
            if worker.is_owner {
                actions.push(Action::Renew(who));
            }
        }
        if worker.step != Step::Idle {
            actions.push(Action::Die(who));
        }
    }
}

impl State {
    pub(super) fn start(&mut self, world: World, who: usize) {
        if self.is_claimed && !world.lacks(Mutation::NoClaimCheck) {
            return;
        }
        match self.row {
            None => {
                self.event = self.is_claimed.then_some(Event::DuplicateCalls);
                self.is_claimed |= world.lacks(Mutation::TransactionBeforeCall);
                self.grant(world, who);
                if world.lacks(Mutation::CallBeforeStarted) {
                    self.row = None;
                }
            }
            Some(_) if self.is_done() => self.leave(world, who),
            Some(row) if row.lease > 0 => {}
            Some(row) => {
                self.event = self.is_claimed.then_some(Event::DuplicateCalls);
                self.workers[who] = Worker {
                    has_token: true,
                    key: row.key,
                    window: row.window,
                    ..self.workers[who].at(Step::Decide(row))
                };
            }
        }
    }

    pub(super) fn decide(&mut self, world: World, who: usize) {
        let worker = &mut self.workers[who];
        let Step::Decide(row) = worker.step else { return };
        let key = self.keys[usize::from(row.key)];
        if asks_find(world, *worker, row) && key.hidden_for == Some(0) && has_find(world, key.is_changed) {
            *worker = Worker {
                key: row.key,
                ..worker.at(Step::Finish)
            };
            self.event = Some(Event::Found);
            return;
        }
        if worker.is_overtaken(world) {
            worker.step = Step::Take;
            return;
        }
        match next(world, *worker, row) {
            Next::Repeat => worker.repeats = true,
            Next::Afresh => {}
            Next::NewKey => worker.key += 1,
            Next::Stop(event) => {
                let is_needless = row.phase == Phase::Started && row.window > 0 && event != Event::Refused;
                self.event = Some(if is_needless { Event::NeedlesslyUncertain } else { event });
                *worker = Worker::default();
                return;
            }
        }
        worker.step = Step::Take;
        self.event = (row.phase.may_have_acted() && !worker.repeats).then_some(Event::Settled);
    }

    /// Only a repetition within the window needs no answer.
    pub(super) fn find_fails(&mut self, world: World, who: usize) {
        let worker = &mut self.workers[who];
        let Step::Decide(row) = worker.step else { return };
        if !matches!(next(world, *worker, row), Next::Repeat) {
            *worker = Worker::default();
        } else if world.lacks(Mutation::FindMustAnswer) {
            (*worker, self.event) = (Worker::default(), Some(Event::NeedlesslyUncertain));
        } else {
            (worker.step, worker.repeats) = (Step::Take, true);
        }
    }

    pub(super) fn find_never(&mut self, who: usize) {
        let worker = &mut self.workers[who];
        self.keys[usize::from(worker.key)] = Key {
            is_cancelled: true,
            ..Key::default()
        };
        (worker.step, worker.key, worker.window) = (Step::Take, worker.key + 1, 0);
    }

    pub(super) fn take(&mut self, world: World, who: usize) {
        if !self.is_claimed && !self.workers[who].is_overtaken(world) {
            self.grant(world, who);
        } else {
            self.leave(world, who);
        }
    }

    fn grant(&mut self, world: World, who: usize) {
        let worker = &mut self.workers[who];
        (worker.step, worker.lease) = (Step::Send, world.lease);
        if !worker.repeats {
            worker.window = world.usable();
        }
        let worker = *worker;
        if let Some(row) = &mut self.row {
            if row.key == worker.key && is_for_other_payload(world, worker, *row) {
                self.event = Some(Event::OtherRequestUnderKey);
            }
            if !worker.repeats {
                row.is_changed = worker.is_changed;
            } else if !world.lacks(Mutation::MarksFirstRequest) {
                row.is_changed &= worker.is_changed;
            }
        }
        self.calls += 1;
        self.lease(world, who);
    }

    /// A renewal that comes too late still changes the row, but the call has been dropped.
    pub(super) fn renew(&mut self, world: World, who: usize) {
        if self.workers[who].lease > 0 {
            self.workers[who].lease = world.lease;
        }
        self.lease(world, who);
    }

    fn lease(&mut self, world: World, who: usize) {
        let Worker {
            key,
            window,
            is_changed,
            ..
        } = self.workers[who];
        self.write(
            Row {
                phase: Phase::Started,
                key,
                lease: world.lease,
                window,
                unsettled: world.lease + SETTLE,
                is_changed: self.row.map_or(is_changed, |row| row.is_changed),
            },
            Some(who),
        );
    }

    pub(super) fn send(&mut self, world: World, who: usize) {
        self.workers[who].step = Step::Wait(DELAY);
        // Only under `CallBeforeStarted`.
        if self.row.is_none() {
            self.lease(world, who);
        }
    }

    pub(super) fn answer(&mut self, world: World, who: usize, outcome: Outcome) {
        let Worker { key, is_changed, .. } = self.workers[who];
        let answer = self.arrive(world, key, is_changed, outcome);
        self.hear(world, who, answer);
    }

    pub(super) fn hear(&mut self, world: World, who: usize, answer: Outcome) {
        let Worker {
            repeats, is_owner, key, ..
        } = self.workers[who];
        let step = match answer {
            Outcome::Charge => Step::Finish,
            Outcome::Reject if world.lacks(Mutation::NewKeyAfterRejection) => Step::Release(Phase::Declined),
            Outcome::Reject if !repeats || world.lacks(Mutation::RejectionClearsDoubt) => {
                Step::Release(Phase::Rejected)
            }
            Outcome::Reject => Step::Release(Phase::Started),
            Outcome::Decline => Step::Release(Phase::Declined),
            Outcome::Fail | Outcome::ChargeAndFail => Step::Release(Phase::Spoiled),
        };
        self.workers[who] = Worker {
            is_owner,
            key: if step == Step::Finish { key } else { 0 },
            ..self.workers[who].at(step)
        };
    }

    pub(super) fn end_call(&mut self, who: usize, then: Step) {
        let Worker {
            step,
            key,
            is_owner,
            is_changed,
            ..
        } = self.workers[who];
        if let Step::Wait(delay) = step {
            // Free places are sorted first, and there is one for each call.
            self.network[0] = Some((key, delay, is_changed));
        }
        self.workers[who] = Worker {
            is_owner: is_owner && then != Step::Idle,
            ..self.workers[who].at(then)
        };
    }

    pub(super) fn release(&mut self, world: World, who: usize) {
        let Step::Release(phase) = self.workers[who].step else {
            return;
        };
        if self.workers[who].is_owner || world.lacks(Mutation::NoFence) {
            self.record(phase);
        }
        let is_stuck = phase == Phase::Spoiled || phase == Phase::Started && !world.is_keyed;
        self.event = (is_stuck && world.find == Find::Absent && !self.is_done()).then_some(Event::Uncertain);
        self.leave(world, who);
    }

    pub(super) fn finish(&mut self, world: World, who: usize) {
        let Worker { key, is_owner, .. } = self.workers[who];
        let has_lease = is_owner && self.row.is_some_and(|row| row.lease > 0);
        if has_lease || !world.lacks(Mutation::FencedSuccess) {
            self.succeed(world, key);
        }
        // After a refund, the success may be that of the refunded charge.
        self.event = (!self.is_done() && world.change != Some(Change::Refund)).then_some(Event::SuccessDropped);
        self.leave(world, who);
    }

    pub(super) fn commit(&mut self, world: World, who: usize) {
        let charged = self.row.map(|row| self.keys[usize::from(row.key)].is_changed);
        let is_other = world.change == Some(Change::Payload) && charged != Some(self.workers[who].is_changed);
        self.event = is_other.then_some(Event::ReceiptForOtherPayload);
        (self.is_claimed, self.workers[who]) = (true, Worker::default());
    }

    pub(super) fn die(&mut self, world: World, who: usize) {
        if world.lacks(Mutation::StartedUncommitted) && self.workers[who].is_owner && self.calls == 1 {
            self.row = None;
        }
        self.end_call(who, Step::Idle);
    }

    /// Goes on to the transaction if the row has a result for this payload, and otherwise returns an error.
    fn leave(&mut self, world: World, who: usize) {
        let worker = self.workers[who];
        let is_other = self.row.is_some_and(|row| is_for_other_payload(world, worker, row));
        let goes_on = self.is_done() && (!is_other || world.lacks(Mutation::IgnoresCorrection));
        self.workers[who] = worker.at(if goes_on { Step::Commit } else { Step::Idle });
    }
}
