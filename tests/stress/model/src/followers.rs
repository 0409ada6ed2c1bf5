//! The messages of one key, which may follow each other into the queue of a group or a batch.
//!
//! The steps are those of `idem-consume`'s `lanes.rs` and `delivery/call.rs`, and of the runtime's `features/coalescing/`. Any task may
//! be frozen between two steps. A message that is not settled comes again in a new session, which starts from the same state.

use stateright::{Model, Property};

/// A message takes effect only after each earlier one has, or has become a dead letter.
pub const IN_ORDER: &str = "effects are in order";
/// A message is settled, which includes handing it to another version, only after each earlier one.
pub const SETTLED_IN_ORDER: &str = "messages are settled in order";

const MESSAGES: usize = 4;

/// A part of the protocol that is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A leader takes any follower that is next in the queue.
    GathersAnyone,
    /// A follower runs alone whatever has become of its predecessor.
    RunsAloneAnyway,
    /// A member that is left out of a transaction does not take its followers along.
    ExcludesOnlyOne,
    /// A lost answer to COMMIT counts as a success.
    UnknownSucceeds,
    /// A follower is settled as soon as it has committed.
    SettlesAtOnce,
}

/// The rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The process and the database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    messages: [Message; MESSAGES],
    queue: Vec<usize>,
    /// The members of the transaction that holds the lane.
    members: Vec<usize>,
    is_out_of_order: bool,
    has_shared: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Message {
    phase: Phase,
    /// Whether its effect or its dead letter is committed.
    has_claim: bool,
    /// Whether its latest call has invited a follower, and whether that call has succeeded.
    link: Option<bool>,
    /// Set for a follower: whether its link is that of its predecessor's latest call. An older one never succeeds.
    follows: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Uncalled,
    Called,
    /// It has been told to run alone.
    Alone,
    Failed,
    Done,
    Settled,
}

/// What may happen next, to the message with this number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// It enters the queue, in its turn or as a follower.
    Call(usize),
    /// It leaves the queue to run alone: with the permit, after a stall, or because the queue is bypassed.
    Leave(usize),
    /// Its call is dropped while it waits.
    Cancel(usize),
    /// It runs alone, and succeeds or not.
    Run(usize, bool),
    /// It joins the transaction that holds the lane, or leads one.
    Gather,
    /// It is left out of that transaction.
    Exclude(usize),
    /// The transaction commits or not, and its answer arrives or not.
    End(bool, bool),
    /// Its loop makes it a dead letter, or tries it again.
    Judge(usize, bool),
    /// It is acknowledged.
    Settle(usize),
}

impl State {
    fn is_first(&self, number: usize) -> bool {
        number == 0 || self.messages[number - 1].phase == Phase::Settled
    }

    /// Whether the message may run after these members.
    fn may_follow(&self, number: usize, members: &[usize]) -> bool {
        let is_behind = || self.messages[number - 1].link == Some(true) || members.contains(&(number - 1));
        (self.messages[number].follows).is_none_or(|is_current| is_current && is_behind())
    }

    fn commit(&mut self, number: usize) {
        self.is_out_of_order |= !self.messages[..number].iter().all(|earlier| earlier.has_claim);
        self.messages[number].has_claim = true;
    }

    fn end(&mut self, number: usize, phase: Phase, has_succeeded: bool) {
        self.messages[number].phase = phase;
        self.messages[number].link = Some(has_succeeded);
    }
}

impl World {
    fn has(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn call(state: &mut State, number: usize) -> Option<()> {
        let follows = if state.is_first(number) { None } else { Some(true) };
        if state.messages[number].phase != Phase::Uncalled
            || follows.is_some() && state.messages[number - 1].link.is_none()
        {
            return None;
        }
        state.messages[number].follows = follows;
        state.end(number, Phase::Called, false);
        state.queue.push(number);
        if let Some(next) = state.messages.get_mut(number + 1) {
            next.follows = next.follows.map(|_| false);
        }
        Some(())
    }

    fn act(self, state: &mut State, action: Action) -> Option<()> {
        let require = |condition: bool| condition.then_some(());
        match action {
            Action::Call(number) => Self::call(state, number)?,
            Action::Leave(number) | Action::Cancel(number) => {
                let index = state.queue.iter().position(|queued| *queued == number)?;
                state.queue.remove(index);
                let leaves = action == Action::Leave(number);
                state.messages[number].phase = if leaves { Phase::Alone } else { Phase::Uncalled };
            }
            Action::Run(number, succeeds) => {
                require(state.messages[number].phase == Phase::Alone)?;
                if !state.may_follow(number, &[]) && !self.has(Mutation::RunsAloneAnyway) {
                    state.messages[number].phase = Phase::Uncalled;
                } else if succeeds {
                    state.commit(number);
                    state.end(number, Phase::Done, true);
                } else {
                    state.end(number, Phase::Failed, false);
                }
            }
            Action::Gather => {
                let next = *state.queue.first()?;
                require(state.may_follow(next, &state.members) || self.has(Mutation::GathersAnyone))?;
                state.members.push(state.queue.remove(0));
            }
            Action::Exclude(number) => {
                let first = state.members.iter().position(|member| *member == number)?;
                let end = if self.has(Mutation::ExcludesOnlyOne) {
                    first + 1
                } else {
                    state.members.len()
                };
                for excluded in state.members.drain(first..end) {
                    state.messages[excluded].phase = Phase::Alone;
                }
            }
            Action::End(commits, is_answered) => {
                state.has_shared |= commits && state.members.len() == MESSAGES;
                for number in std::mem::take(&mut state.members) {
                    if commits {
                        state.commit(number);
                    }
                    match (commits, is_answered) {
                        (true, true) => state.end(number, Phase::Done, true),
                        (false, true) => state.end(number, Phase::Alone, false),
                        (_, false) => state.end(number, Phase::Failed, self.has(Mutation::UnknownSucceeds)),
                    }
                }
            }
            Action::Judge(number, gives_up) => {
                require(state.messages[number].phase == Phase::Failed && state.is_first(number))?;
                let message = &mut state.messages[number];
                message.has_claim |= gives_up;
                message.phase = if gives_up { Phase::Done } else { Phase::Uncalled };
            }
            Action::Settle(number) => {
                require(state.messages[number].phase == Phase::Done)?;
                require(state.is_first(number) || self.has(Mutation::SettlesAtOnce))?;
                state.messages[number].phase = Phase::Settled;
            }
        }
        Some(())
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        use Action::{Call, Cancel, End, Exclude, Gather, Judge, Leave, Run, Settle};
        actions.push(Gather);
        for choice in [true, false] {
            actions.extend([End(choice, true), End(choice, false)]);
            actions.extend((0..MESSAGES).flat_map(|number| [Run(number, choice), Judge(number, choice)]));
        }
        let each = [Call, Leave, Cancel, Exclude, Settle];
        actions.extend((0..MESSAGES).flat_map(|number| each.map(|action| action(number))));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        self.act(&mut next, action).map(|()| next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(IN_ORDER, |_, state: &State| !state.is_out_of_order),
            Property::always(SETTLED_IN_ORDER, |_, state: &State| {
                (state.messages).is_sorted_by_key(|message| message.phase != Phase::Settled)
            }),
            Property::sometimes("all share a transaction, and are settled", |_, state: &State| {
                state.has_shared && state.messages.iter().all(|message| message.phase == Phase::Settled)
            }),
        ]
    }
}
