//! Retries, drops and resends the events of the outbox.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::route::tenant_of;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::event::wakeup;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::features::outbox::changes::{self, Brief};
use crate::features::outbox::entry::State;
use crate::features::outbox::filter::Filter;
use crate::features::outbox::table::Outbox;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::change::{Change, Preview, Progress};
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition, Objection, ObjectionKind};
use crate::protocol::autonomous::Transaction;

/// How many events one query reads while an action is planned.
const PAGE: usize = 5000;

/// How many events one transaction changes. MariaDB scans the table for a list of a thousand positions.
const CHUNK: usize = 500;

/// What to do with events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventAction {
    /// Makes the relay retry refused and dead-lettered events at once.
    Retry,
    /// Deletes events, or the copies of sent ones.
    Drop,
    /// Puts sent events into the outbox again.
    Resend,
}

impl EventAction {
    /// Checks whether the action applies to events in this state.
    ///
    /// # Errors
    ///
    /// Returns an [`Objection`] if a retry selects events that did not fail, or a resend selects events that were not
    /// sent.
    pub fn check(self, state: Option<State>) -> Result<(), Objection> {
        let what = match (self, state) {
            (Self::Drop, _)
            | (_, None)
            | (Self::Retry, Some(State::Refused | State::Dead))
            | (Self::Resend, Some(State::Sent)) => return Ok(()),
            (Self::Retry, _) => "retry only applies to refused events and dead letters",
            (Self::Resend, _) => "resend only applies to sent events",
        };
        Err(ObjectionKind::Invalid.because(what, "select those, or leave the state out"))
    }
}

/// The events that an action would change.
#[derive(Debug)]
#[non_exhaustive]
pub struct EventPlan {
    /// What would be done.
    pub action: EventAction,
    /// The position and the state of each event. An event that was sent several times is listed once.
    pub events: Vec<(i64, State)>,
    /// The same events by topic and state.
    pub groups: Vec<EventGroup>,
    /// The position of the newest sent event when the plan was made. An event that is sent again after that is not
    /// resent.
    pub newest_sent: i64,
    /// Whether the filter selects more events than the plan's limit.
    pub has_more: bool,
}

/// The events of a plan that have one topic and one state.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EventGroup {
    /// The topic.
    pub topic: String,
    /// The state.
    pub state: State,
    /// How many events there are.
    pub events: u64,
}

impl EventPlan {
    /// Rebuilds a plan from the fields that a web form carried. The rebuilt plan has no `groups`.
    #[must_use]
    pub fn restore(action: EventAction, mut events: Vec<(i64, State)>, newest_sent: i64) -> Self {
        events.retain(|(_, state)| action.check(Some(*state)).is_ok());
        Self {
            action,
            events,
            groups: Vec::new(),
            newest_sent,
            has_more: false,
        }
    }

    /// Describes what the action would do, in whole sentences.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let sentences: &[&str] = match self.action {
            EventAction::Retry => &["Nothing is sent unless your program runs a relay."],
            EventAction::Drop if self.events.iter().all(|(_, state)| *state == State::Sent) => {
                &["An event whose copy is dropped cannot be resent."]
            }
            EventAction::Drop => &[
                "A dropped event is deleted permanently, and later events with the same ordering key are sent without it.",
                "An event that a relay has already read may still be sent, unless it is a dead letter.",
            ],
            EventAction::Resend => &[
                "The events go back into the outbox under the same ids, behind newer events with the same ordering key.",
                "A receiver that still has an event's claim ignores it. One that has pruned the claim applies it again.",
            ],
        };
        sentences.iter().map(ToString::to_string).collect()
    }
}

impl Change for EventPlan {
    fn preview(&self) -> Preview {
        let (verb, done) = match self.action {
            EventAction::Retry => ("Retry", "made due"),
            EventAction::Drop => ("Drop", "dropped"),
            EventAction::Resend => ("Resend", "put back"),
        };
        Preview {
            verb,
            done,
            noun: "event",
            selected: self.events.len() as u64,
            deletes: self.action == EventAction::Drop,
            consequences: self.consequences(),
            warnings: Vec::new(),
        }
    }

    fn apply<'a, DB: Backend>(
        &'a self,
        actions: &'a Actions<DB>,
        progress: Progress<'a>,
    ) -> BoxFuture<'a, Result<Applied, ActionError>> {
        Box::pin(actions.apply_events(self, progress))
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans an action on the first `limit` events that the filter selects, and to which the action applies.
    pub async fn plan_events(
        &self,
        action: EventAction,
        filter: &Filter,
        limit: usize,
    ) -> Result<EventPlan, ActionError> {
        action.check(filter.state)?;
        let outbox = Outbox::new(&self.pool);

        // Only failed events can be retried, and only sent ones resent. A resend notes the newest sent position, so
        // that it can skip events that are sent again after this plan.
        let (filter, newest_sent) = match action {
            EventAction::Retry => (filter.clone().failed(), 0),
            EventAction::Drop => (filter.clone(), 0),
            EventAction::Resend => (filter.clone().state(State::Sent), outbox.last_position(true).await?),
        };
        let mut plan = EventPlan::restore(action, Vec::new(), newest_sent);

        // Read the events page by page, and count them by topic and state.
        let mut groups: BTreeMap<(String, &str), (State, u64)> = BTreeMap::new();
        let mut listed = HashSet::new();
        let mut after = 0;
        while !plan.has_more {
            let page = outbox.briefs(&filter.clone().after(after), PAGE).await?;
            let Some(last) = page.last() else { break };
            after = last.position;
            for event in page {
                // An event that was sent several times has several rows. List it only once.
                if action == EventAction::Resend && !listed.insert(event.identity()) {
                    continue;
                }
                plan.has_more = plan.events.len() == limit;
                if plan.has_more {
                    break;
                }
                plan.events.push((event.position, event.state));
                let (_, count) = groups
                    .entry((event.topic, event.state.name()))
                    .or_insert((event.state, 0));
                *count += 1;
            }
        }
        let group = |((topic, _), (state, events))| EventGroup { topic, state, events };
        plan.groups = groups.into_iter().map(group).collect();
        Ok(plan)
    }

    /// Applies the plan in short transactions, and calls `progress` with the results of each transaction.
    pub async fn apply_events(
        &self,
        plan: &EventPlan,
        mut progress: impl FnMut(&[(i64, Disposition)]),
    ) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Outbox).await?;
        let mut applied = Applied::new(recorder.is_active);
        let mut events = plan.events.clone();
        if plan.action == EventAction::Drop {
            // Drop the newest events first, and failed events last. A failed event holds up the later events of its
            // key. If it were dropped first, a relay would send those before they could be dropped.
            events.sort_by_key(|(position, state)| (matches!(state, State::Refused | State::Dead), Reverse(*position)));
        }
        // Never mix sent and unsent events in one chunk: they are in different tables, each with its own positions.
        let runs = events.chunk_by(|one, next| (one.1 == State::Sent) == (next.1 == State::Sent));
        let chunks: Vec<&[(i64, State)]> = runs.flat_map(|run| run.chunks(CHUNK)).collect();
        for chunk in chunks {
            let mut tx = Transaction::begin(&self.pool).await?;
            let changed = change::<DB>(tx.connection(), plan, chunk, &recorder).await;
            let items = tx.end(changed, Error::at_outbox).await?;

            // Wake this process's relays, because events may have become due.
            wakeup::RELAYS.wake(tenant_of(&self.pool).as_ref());
            progress(&items);
            applied.items.extend(items);
        }
        Ok(applied)
    }
}

/// Applies the plan's action to the events of `chunk` that are still in their planned state, and returns what became of
/// each event.
async fn change<DB: Backend>(
    conn: &mut DB::Connection,
    plan: &EventPlan,
    chunk: &[(i64, State)],
    recorder: &Recorder<'_>,
) -> sqlx::Result<Vec<(i64, Disposition)>> {
    let sql = DB::SYNTAX;
    let positions: Vec<i64> = chunk.iter().map(|(position, _)| *position).collect();
    let are_sent = chunk.iter().any(|(_, state)| *state == State::Sent);
    let mut filter = Filter::all().positions(positions.iter().copied());
    if are_sent {
        filter = filter.state(State::Sent);
    } else {
        // Lock the events' rows in `idem_outbox_blocks`, which hold their state, so that it cannot change before the
        // commit.
        let blocks = one_of("position", &positions);
        DB::query(
            conn,
            format!("SELECT 1 FROM idem_outbox_blocks WHERE {blocks} {}", sql.for_update),
        )
        .await?;
    }

    // Read the events again, and keep those whose state is still the planned one.
    let rows = DB::query(conn, Brief::select(sql, &filter, CHUNK)).await?.rows;
    let mut unchanged: Vec<Brief> = rows
        .iter()
        .map(|row| Brief::read(&**row))
        .collect::<sqlx::Result<_>>()?;
    unchanged.retain(|event| chunk.contains(&(event.position, event.state)));

    let mut done: Vec<i64> = unchanged.iter().map(|event| event.position).collect();
    let action = match plan.action {
        EventAction::Retry => {
            DB::query(conn, changes::retry(sql, &one_of("position", &done))).await?;
            Action::RetryEvent
        }
        EventAction::Drop => {
            DB::query(conn, changes::discard::<DB>(&one_of("position", &done), are_sent)).await?;
            Action::DropEvent
        }
        EventAction::Resend => {
            // This skips events that are already in the outbox, or were sent again since the plan.
            done = changes::resend::<DB>(conn, &unchanged, plan.newest_sent).await?;
            Action::ResendEvent
        }
    };

    // Record each changed event in the operators' history.
    let subject = |event: &Brief| Subject {
        previous_state: Some(event.state.name().to_owned()),
        ..Subject::message(None, &event.id)
    };
    let changed = unchanged.iter().filter(|event| done.contains(&event.position));
    let subjects: Vec<Subject> = changed.map(subject).collect();
    recorder.write::<DB>(conn, action, &subjects).await?;

    let disposition = |position: i64| {
        if done.contains(&position) {
            Disposition::Done
        } else if unchanged.iter().any(|event| event.position == position) {
            Disposition::Already
        } else {
            Disposition::Changed
        }
    };
    Ok(positions
        .into_iter()
        .map(|position| (position, disposition(position)))
        .collect())
}
