//! Runs the inbox's messages ahead of their time, or drops them.

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::inbox::names;
use crate::backend::route::tenant_of;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::features::inbox::announcements::wake;
use crate::features::inbox::timers::drops::wake_timers_behind;
use crate::features::inbox::{Entry, Filter, State};
use crate::features::replicas::Replicas;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::change::{Change, Preview, Progress};
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition};
use crate::operating::operator::actions::rerun::undo::restore_claims;
use crate::protocol::autonomous::{self, Transaction};
use crate::protocol::connection::ConnectionGuard;

/// How many rows one query reads while an action is planned.
const PAGE: usize = 5000;

/// How many rows of a plan are kept whole, so that a confirmation can name them.
const NAMED: usize = 20;

/// How many rows one transaction changes.
const CHUNK: usize = 400;

/// What to do with messages in the inbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InboxAction {
    /// Ends the messages' delay, so that they are due at once.
    Run,
    /// Deletes the messages.
    Drop,
}

impl InboxAction {
    /// Whether the action can change a row in this state.
    #[must_use]
    pub fn applies_to(self, state: State) -> bool {
        match state {
            State::Taken => false,
            State::Ready | State::Behind => self == Self::Drop,
            _ => true,
        }
    }
}

/// The rows that an action would change.
#[derive(Debug)]
#[non_exhaustive]
pub struct InboxPlan {
    /// What would be done.
    pub action: InboxAction,
    /// The position of each row, and the number of its next attempt.
    pub rows: Vec<(i64, u32)>,
    /// The first of those rows.
    pub first: Vec<Entry>,
    /// The positions of the selected rows to which the action does not apply, with their states.
    pub spared: Vec<(i64, State)>,
    /// How many of the rows a pause holds.
    pub paused: u64,
}

impl InboxPlan {
    /// Rebuilds a plan from the fields that a web form carried.
    #[must_use]
    pub fn restore(action: InboxAction, rows: Vec<(i64, u32)>) -> Self {
        Self {
            action,
            rows,
            first: Vec::new(),
            spared: Vec::new(),
            paused: 0,
        }
    }

    /// Describes what the action would do, in whole sentences.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        const POLL: &str = "Your service picks up the messages on its next poll. A failure counts as an attempt.";
        const PAUSE: &str = "until you resume their handler or source.";
        match (self.action, self.paused) {
            (InboxAction::Run, 0) => vec![POLL.to_owned()],
            (InboxAction::Run, paused) if paused == self.rows.len() as u64 => {
                vec![format!("The messages become due, but wait {PAUSE}")]
            }
            (InboxAction::Run, _) => vec![POLL.to_owned(), format!("Some of them are paused, and wait {PAUSE}")],
            (InboxAction::Drop, _) => vec![
                "A dropped message is deleted permanently, and later messages with the same ordering key run without it."
                    .to_owned(),
                "Dropping does not undo any effects, and does not stop another copy that its sender delivers later."
                    .to_owned(),
            ],
        }
    }
}

impl Change for InboxPlan {
    fn preview(&self) -> Preview {
        let (verb, done) = match self.action {
            InboxAction::Run => ("Run", "made due"),
            InboxAction::Drop => ("Drop", "dropped"),
        };
        Preview {
            verb,
            done,
            noun: "message",
            selected: self.rows.len() as u64,
            deletes: self.action == InboxAction::Drop,
            consequences: self.consequences(),
            warnings: Vec::new(),
        }
    }

    fn apply<'a, DB: Backend>(
        &'a self,
        actions: &'a Actions<DB>,
        progress: Progress<'a>,
    ) -> BoxFuture<'a, Result<Applied, ActionError>> {
        Box::pin(actions.change_inbox(self, progress))
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans an action on the first `limit` rows that the filter selects.
    pub async fn plan_inbox(
        &self,
        action: InboxAction,
        filter: &Filter,
        limit: usize,
    ) -> Result<InboxPlan, ActionError> {
        let mut plan = InboxPlan::restore(action, Vec::new());
        // The table of pauses and the right to read it are optional.
        let replicas = Replicas::read(&self.pool).await.unwrap_or_default();
        let mut left = limit;
        let mut after = 0;
        while left > 0 {
            let size = left.min(PAGE);
            let page = filter.clone().after(after).list(&self.pool, size).await?;
            left = if page.len() < size { 0 } else { left - size };
            for entry in page {
                after = entry.position;
                if !action.applies_to(entry.state) {
                    plan.spared.push((entry.position, entry.state));
                    continue;
                }
                plan.rows.push((entry.position, entry.attempt));
                plan.paused += u64::from(replicas.is_paused(&entry.queue, entry.handler.as_deref()));
                if plan.first.len() < NAMED {
                    plan.first.push(entry);
                }
            }
        }
        Entry::find_keys(&self.pool, &mut plan.first).await;
        Ok(plan)
    }

    /// Applies the plan in short transactions. It skips a row that a process took or tried after the plan was made.
    pub async fn apply_inbox(&self, plan: &InboxPlan) -> Result<Applied, ActionError> {
        self.change_inbox(plan, &mut |_| {}).await
    }

    async fn change_inbox(&self, plan: &InboxPlan, progress: Progress<'_>) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Inbox).await?;
        let mut applied = Applied::new(recorder.is_active);
        let mut chunks: Vec<&[(i64, u32)]> = plan.rows.chunks(CHUNK).collect();
        let mut inboxes = Vec::new();
        if plan.action == InboxAction::Drop {
            // Work from the last chunk to the first. The messages of one key run in order, so as soon as the first of them
            // is dropped, the later ones would run before they could be dropped.
            chunks = plan.rows.rchunks(CHUNK).collect();
            let mut guard = ConnectionGuard::acquire(&self.pool).await?;
            let queues = guard.run(|conn| names::<DB>(conn, "queue", "1 = 1")).await;
            inboxes = queues.map_err(Error::at_inbox)?;
        }
        for chunk in chunks {
            let mut copies = Vec::new();
            if plan.action == InboxAction::Drop {
                let filter = Filter::all().positions(chunk.iter().map(|(position, _)| *position));
                copies = filter.list(&self.pool, CHUNK).await?;
                Entry::find_keys(&self.pool, &mut copies).await;
            }
            let mut tx = Transaction::begin(&self.pool).await?;
            let changed = change::<DB>(tx.connection(), plan.action, chunk, &copies, &inboxes, &recorder).await;
            let items = tx.end(changed, Error::at_inbox).await?;
            copies.retain(|copy| items.contains(&(copy.position, Disposition::Done)));
            self.end_retries(&copies).await;
            progress(&items);
            applied.items.extend(items);
        }
        applied.items.sort_by_key(|(position, _)| *position);
        wake(tenant_of(&self.pool).as_ref());
        Ok(applied)
    }

    /// Removes the counts of attempts of dropped copies, which would otherwise show them as being retried. The drop is
    /// already committed, and the right to do this is optional, so a failure is ignored.
    async fn end_retries(&self, copies: &[Entry]) {
        let sql = DB::SYNTAX;
        for copies in copies.chunk_by(|one, next| one.handler == next.handler) {
            let keys = copies.iter().filter_map(|copy| Some(sql.literal(copy.key.as_deref()?)));
            let keys: Vec<String> = keys.collect();
            let Some(handler) = copies[0].handler.as_deref().filter(|_| !keys.is_empty()) else {
                continue;
            };
            // Each version of a key has its own count, and the others may still be retried.
            let ids = one_of("e.received_id", copies.iter().map(|copy| sql.literal(&copy.id)));
            let delete = format!(
                "DELETE FROM idem_attempts WHERE consumer = {} AND {} AND EXISTS (SELECT 1 FROM idem_errors AS e \
                 WHERE e.consumer = idem_attempts.consumer AND e.message_id = idem_attempts.message_id \
                   AND e.version = idem_attempts.version AND {ids})",
                sql.literal(handler),
                one_of("message_id", keys)
            );
            autonomous::run_on(&self.pool, delete).await.ok();
        }
    }
}

/// Applies the action to the rows of `chunk` that are unchanged, and returns what became of each row. Each element of
/// `chunk` is a row's position, and the attempt number that the plan saw. For a drop, `copies` has their handlers' keys, and
/// `inboxes` names those in which a timer may wait for them.
async fn change<DB: Backend>(
    conn: &mut DB::Connection,
    action: InboxAction,
    chunk: &[(i64, u32)],
    copies: &[Entry],
    inboxes: &[String],
    recorder: &Recorder<'_>,
) -> sqlx::Result<Vec<(i64, Disposition)>> {
    let sql = DB::SYNTAX;

    // Lock the rows. Keep those that were not tried again since the plan, and whose state allows the action.
    let filter = Filter::all().positions(chunk.iter().map(|(position, _)| *position));
    let lock = format!("{} {}", Entry::select(sql, &filter, CHUNK), sql.for_update);
    let rows = DB::query(conn, lock).await?.rows;
    let entries: Vec<Entry> = rows
        .iter()
        .map(|row| Entry::read(&**row))
        .collect::<sqlx::Result<_>>()?;
    let is_planned = |entry: &&Entry| chunk.contains(&(entry.position, entry.attempt));
    let unchanged = entries.iter().filter(is_planned);
    let unchanged: Vec<&Entry> = unchanged.filter(|entry| action.applies_to(entry.state)).collect();

    let rows = one_of("id", unchanged.iter().map(|entry| entry.position));
    // A subquery reads the clock once for all rows.
    let now = format!("(SELECT {})", sql.now);
    let (statement, kind) = match action {
        // Make the messages due now. A delayed one keeps its id, so only a later time puts it behind the messages of this millisecond.
        InboxAction::Run => (
            format!(
                "UPDATE idem_inbox SET due_at = {now}, \
                   waits_from = CASE WHEN waits_from > {now} THEN {now} + 1 ELSE waits_from END, \
                   not_before = CASE WHEN not_before > {now} THEN {now} + 1 ELSE not_before END WHERE {rows}"
            ),
            Action::RunMessage,
        ),
        InboxAction::Drop => {
            restore_claims::<DB>(conn, &rows).await?;
            wake_timers_behind::<DB>(conn, inboxes, &rows).await?;
            (format!("DELETE FROM idem_inbox WHERE {rows}"), Action::DropMessage)
        }
    };
    DB::query(conn, statement).await?;

    // Record each changed row in the operators' history.
    let subject = |entry: &&Entry| Subject {
        consumer: entry.handler.clone(),
        key: Some(entry.id.clone()),
        previous_state: Some(entry.state.name().to_owned()),
        ..Subject::default()
    };
    let mut subjects: Vec<Subject> = unchanged.iter().map(subject).collect();
    // Record a drop under the handler's key too, by which its effects and claims are known.
    for copy in copies {
        let is_dropped = unchanged.iter().any(|entry| entry.position == copy.position);
        if let Some(key) = copy.key.as_ref().filter(|key| is_dropped && **key != copy.id) {
            subjects.push(Subject {
                previous_state: Some(copy.state.name().to_owned()),
                ..Subject::message(copy.handler.as_deref(), key)
            });
        }
    }
    recorder.write::<DB>(conn, kind, &subjects).await?;

    // A row that was skipped has probably run in the meantime. That is what `Run` asked for, but not `Drop`.
    let if_spared = match action {
        InboxAction::Run => Disposition::Already,
        InboxAction::Drop => Disposition::Changed,
    };
    let disposition = |position: i64| {
        if unchanged.iter().any(|entry| entry.position == position) {
            Disposition::Done
        } else {
            if_spared
        }
    };
    Ok(chunk
        .iter()
        .map(|(position, _)| (*position, disposition(*position)))
        .collect())
}
