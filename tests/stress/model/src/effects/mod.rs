//! The ledger of effects: one message, two workers, a slow network, a provider with a webhook, and a clock.
//!
//! | here | in `idem-runtime/src/features/effects` |
//! |---|---|
//! | [`Action::Start`], [`Action::StartChanged`] | `Resolver::start` |
//! | [`Action::Decide`], [`Action::FindFails`] | `Resolver::find`, then `next` |
//! | [`Action::Take`], [`Action::Renew`], [`Action::Finish`] | the `Statements` of those names |
//! | [`Action::Send`], [`Action::TimeOut`] | `TimedCall::advance` |
//! | [`Action::Release`] | the end of `Resolver::call` |
//! | [`Action::Webhook`], [`Action::SettleNotDone`], [`Action::Undo`] | `Ledger` |
//!
//! A worker freezes by taking no step while the clock ticks. All times count down, so time itself needs no bound.

pub mod identity;
mod next;
mod properties;
mod provider;
pub mod reading;
mod state;
mod worker;

use stateright::{Model, Property};

pub use properties::{CERTAIN, CHARGED_ONCE, DUPLICATE, ONE_REQUEST, RECEIPT, SAME_PAYLOAD, SUCCESS_KEPT};
pub use provider::Outcome;
pub use state::State;
use state::{Phase, Step};

/// How many ticks a request may spend on the network. This is also the margin.
const DELAY: u8 = 1;
/// How long a charge is missing from the provider's search.
const LAG: u8 = 1;
const SETTLE: u8 = DELAY + LAG;
/// The provider's window, less the margin.
const USABLE: u8 = 2;
/// The most calls in any world.
const CALLS: usize = 4;

/// What the effect declares, and what is changed in the protocol.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// `Provider::keyed` or `Provider::once`.
    pub is_keyed: bool,
    /// In ticks. A call needs two to gain anything from a renewal.
    pub lease: u8,
    /// How often the lease is granted, four times at most.
    pub calls: u8,
    /// Whether the provider can be searched.
    pub find: Find,
    /// What may change between two attempts.
    pub change: Option<Change>,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The effect's `find`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Find {
    /// There is none.
    Absent,
    /// It lags, and no settle time is declared.
    Lags,
    /// It lags, and `settles_within` covers that.
    Settles,
}

/// What a deploy or an operator changes. Deliveries with and without the change may come in any order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// Only the changed program has `find`, and only its requests carry what the search looks for.
    Find,
    /// The payload is corrected, and so is the request.
    Payload,
    /// A stranded charge is refunded, and settled as undone.
    Refund,
}

/// A part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A worker records its failure although the lease is another's.
    NoFence,
    /// "Started" is rolled back if its worker dies.
    StartedUncommitted,
    /// The first request is sent before "started" is recorded.
    CallBeforeStarted,
    /// The transaction commits before the call.
    TransactionBeforeCall,
    /// Any rejection leads to a new key.
    NewKeyAfterRejection,
    /// The rejection of a repeated request counts for the earlier ones too.
    RejectionClearsDoubt,
    /// `take` ignores the token.
    NoCompareAndSet,
    /// "Not seen" is believed at once.
    NoSettleTime,
    /// The deadlines are looked at only before the first poll.
    OneLook,
    /// Requests are repeated until the very end of the window.
    NoMargin,
    /// "Started" ignores the message's claim.
    NoClaimCheck,
    /// A keyed request is never repeated.
    NoRepeat,
    /// Workers may call between a person's look at the provider and `settle_not_done`.
    SlowOperator,
    /// A keyed call after the settle time has the old key, unless that is known to be spoiled.
    ///
    /// The provider may answer with an old refusal, which permits a new key. It then forgets the old key, and a delayed
    /// request charges too.
    OldKeyAfterWindow,
    /// Only the holder of the lease may record a success.
    FencedSuccess,
    /// An error of `find` ends the delivery, even within the window.
    FindMustAnswer,
    /// "Not seen" is believed about requests that were sent without `find`.
    BelievesAnyFind,
    /// A repetition without `find` leaves the row marked as sent with it.
    MarksFirstRequest,
    /// A corrected payload goes on with the result of the original one.
    IgnoresCorrection,
    /// A changed request is sent under the key of a rejected one.
    OldKeyForNewRequest,
    /// A success overwrites "undone".
    RevivesUndone,
    /// A success under an earlier key counts for the latest.
    SuccessOfAnyKey,
}

/// What may happen. Workers are interchangeable, so a number is a position in their sorted list.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A delivery records "started", or reads the row.
    Start(usize),
    /// A delivery with the world's [`Change`] does so.
    StartChanged(usize),
    /// It asks `find`, and decides by the row that it read before.
    Decide(usize),
    /// The provider cancels the key, and `find` answers `Never`.
    FindNever(usize),
    /// `find` fails, and the worker decides without it.
    FindFails(usize),
    /// It tries to take the lease.
    Take(usize),
    /// A poll of the call sends the request.
    Send(usize),
    /// It renews the lease.
    Renew(usize),
    /// The request arrives, and the worker hears the answer.
    Answer(usize, Outcome),
    /// The call is dropped. Its request may still arrive.
    TimeOut(usize),
    /// The time is up before the first poll.
    NeverPoll(usize),
    /// It records a failure.
    Release(usize),
    /// It records the result.
    Finish(usize),
    /// It commits the claim and the receipt.
    Commit(usize),
    /// It dies, is cancelled, or fails in the body.
    Die(usize),
    /// This request arrives, and its answer is lost.
    Arrive(usize, Outcome),
    /// The provider forgets this key, at any time after its window.
    Forget(usize),
    /// A webhook reports the charge.
    Webhook,
    /// A person makes sure that nothing was charged, and that nothing is on its way.
    LookUp,
    /// That person tells the ledger.
    SettleNotDone,
    /// A person refunds the charge while no body runs, and tells the ledger.
    Undo,
    /// Time passes, and overdue requests are lost.
    Tick,
}

impl World {
    fn lacks(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn usable(self) -> u8 {
        if !self.is_keyed {
            return 0;
        }
        if self.lacks(Mutation::NoMargin) {
            USABLE + DELAY
        } else {
            USABLE
        }
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    /// In the second, the message was processed before its handler had the effect, so there is a claim but no row.
    fn init_states(&self) -> Vec<State> {
        let processed = State {
            is_claimed: true,
            charges: 1,
            ..State::default()
        };
        vec![State::default(), processed]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Tick);
        worker::possible(*self, state, actions);
        provider::possible(state, actions);
        let is_stranded = state.is_done() && !state.is_claimed;
        let has_body = state.workers.iter().any(|worker| worker.step == Step::Commit);
        if self.change == Some(Change::Refund) && is_stranded && !has_body {
            actions.push(Action::Undo);
        }
        let Some(row) = state.row.filter(|row| row.phase != Phase::Done) else {
            return;
        };
        if state.keys[usize::from(row.key)].hidden_for.is_some() {
            actions.push(Action::Webhook);
        }
        // The other mutations have to show their fault without a person's help.
        let has_operator = matches!(self.mutation, None | Some(Mutation::SlowOperator));
        if has_operator && row.lease == 0 && row.phase.may_have_acted() {
            let is_sent = state.workers.iter().any(|worker| matches!(worker.step, Step::Wait(_)));
            let is_true = state.charges == 0 && !is_sent && state.network.iter().all(Option::is_none);
            if is_true || state.is_looked_up {
                actions.push(Action::SettleNotDone);
            }
            if is_true && self.lacks(Mutation::SlowOperator) {
                actions.push(Action::LookUp);
            }
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let world = *self;
        let mut next = State { event: None, ..*state };
        match action {
            Action::Start(who) => next.start(world, who),
            Action::StartChanged(who) => {
                next.workers[who].is_changed = true;
                next.start(world, who);
            }
            Action::FindFails(who) => next.find_fails(world, who),
            Action::Decide(who) => next.decide(world, who),
            Action::FindNever(who) => next.find_never(who),
            Action::Take(who) => next.take(world, who),
            Action::Send(who) => next.send(world, who),
            Action::Renew(who) => next.renew(world, who),
            Action::Answer(who, outcome) => next.answer(world, who, outcome),
            Action::TimeOut(who) => next.end_call(who, Step::Release(Phase::Started)),
            Action::NeverPoll(who) => next.hear(world, who, Outcome::Reject),
            Action::Release(who) => next.release(world, who),
            Action::Finish(who) => next.finish(world, who),
            Action::Commit(who) => next.commit(world, who),
            Action::Die(who) => next.die(world, who),
            Action::Arrive(which, outcome) => {
                let (key, _, is_changed) = next.network[which].take()?;
                next.arrive(world, key, is_changed, outcome);
            }
            Action::Forget(key) => next.keys[key].stored = None,
            Action::Webhook => next.succeed(world, next.row?.key),
            Action::Undo => {
                next.charges -= 1;
                next.record(Phase::Undone);
            }
            Action::LookUp => next.is_looked_up = true,
            Action::SettleNotDone => next.record(Phase::Declined),
            Action::Tick => next.tick(),
        }
        next.normalise(world);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all(*self)
    }
}
