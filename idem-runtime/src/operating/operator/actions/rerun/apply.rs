//! Applies a rerun in steps, each of which replaces some claims by copies of their messages in the inbox.

use std::collections::HashMap;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::ledger::{NOT_APPLIED, REPLACED};
use crate::backend::operations::Table;
use crate::backend::route::tenant_of;
use crate::backend::syntax::{milliseconds, one_of};
use crate::backend::tables::EFFECTS;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::finished::note::{RemovedClaim, RerunNote};
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::features::inbox::State;
use crate::features::inbox::announcements::wake;
use crate::features::inbox::lists::lane;
use crate::features::inbox::row::NewRow;
use crate::features::inbox::wait::Wait;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::change::{Change, Preview, Progress};
use crate::operating::operator::actions::forget::period::{CHUNK, done_claims, remove_claims};
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition};
use crate::operating::operator::actions::rerun::plan::{PlannedMessage, RerunPlan};
use crate::protocol::autonomous::Transaction;
use crate::protocol::letter::progress::{Headers, decode_headers};

/// The time within which every replica knows of a pause.
const UNTIL_PAUSED: Duration = Duration::from_secs(5);

/// The items of the result are positions among the plan's [messages](RerunPlan::messages). A message is skipped if its claim or
/// its payload has gone since the plan was made.
impl Change for RerunPlan {
    fn preview(&self) -> Preview {
        Preview {
            verb: "Rerun",
            done: "queued",
            noun: "message",
            selected: self.messages.len() as u64,
            deletes: false,
            consequences: self.consequences(),
            warnings: Vec::new(),
        }
    }

    fn apply<'a, DB: Backend>(
        &'a self,
        actions: &'a Actions<DB>,
        progress: Progress<'a>,
    ) -> BoxFuture<'a, Result<Applied, ActionError>> {
        Box::pin(async move {
            let recorder = actions.recorder(Step::Finished).await?;
            let has_ledger = actions.exists(&EFFECTS).await?;
            let mut applied = Applied::new(recorder.is_active);
            let mut positions = 0..;
            let mut rest = &self.messages[..];
            while !rest.is_empty() {
                let (step, later) = rest.split_at(size_of_step(rest));
                rest = later;
                let mut tx = Transaction::begin(&actions.pool).await?;
                let queued = self.step::<DB>(tx.connection(), step, has_ledger, &recorder).await;
                let queued = tx.end(queued, Error::at_finished).await?;
                wake(tenant_of(&actions.pool).as_ref());

                let items: Vec<_> = queued
                    .into_iter()
                    .zip(&mut positions)
                    .map(|(done, at)| (at, done))
                    .collect();
                progress(&items);
                applied.items.extend(items);
            }
            Ok(applied)
        })
    }
}

/// Returns how many of these messages the next step takes. They have one source, and fit into one statement.
fn size_of_step(messages: &[PlannedMessage]) -> usize {
    let mut bytes = 0;
    let fits = |next: &&PlannedMessage| {
        bytes += next.message.bytes.unwrap_or_default();
        next.message.source == messages[0].message.source && bytes <= NewRow::MAX_BYTES as u64
    };
    messages.iter().take(CHUNK).take_while(fits).count().max(1)
}

impl RerunPlan {
    /// Removes the claims of these messages and queues them, in an open transaction. Returns what has become of each.
    async fn step<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        step: &[PlannedMessage],
        has_ledger: bool,
        recorder: &Recorder<'_>,
    ) -> sqlx::Result<Vec<Disposition>> {
        let sql = DB::SYNTAX;
        let contents = read_contents::<DB>(conn, step).await?;
        let whole = step
            .iter()
            .filter(|planned| contents.contains_key(&planned.message.digest));
        let keys: Vec<&str> = whole.flat_map(|planned| &planned.keys).map(String::as_str).collect();
        let mut removed = self.remove::<DB>(conn, &self.condition, &keys).await?;
        let is_removed = |planned: &&PlannedMessage| planned.keys.iter().any(|key| removed.contains_key(key));
        let own_keys = step.iter().filter(is_removed).flat_map(|planned| &planned.own_keys);
        let own_keys: Vec<&str> = own_keys.map(String::as_str).collect();
        let of_handler = format!("consumer = {}", sql.literal(&self.handler));
        removed.extend(self.remove::<DB>(conn, &of_handler, &own_keys).await?);

        for gone in Vec::from_iter(removed.keys().cloned()).chunks(CHUNK) {
            if has_ledger {
                DB::query(conn, reopen_effects::<DB>(&self.handler, gone)).await?;
            }
            let subjects: Vec<Subject> = gone
                .iter()
                .map(|key| Subject::message(Some(&self.handler), key))
                .collect();
            recorder.write::<DB>(conn, Action::Rerun, &subjects).await?;
        }

        let now = DB::query(conn, format!("SELECT {}", sql.now)).await?.rows.pop();
        let now = now.ok_or(sqlx::Error::RowNotFound)?.number(0)?;
        let mut dispositions = Vec::new();
        let mut copies = Vec::new();
        let mut digests = Vec::new();
        for planned in step {
            let digest = &planned.message.digest;
            match contents.get(digest) {
                Some(content) if planned.keys.iter().any(|key| removed.contains_key(key)) => {
                    copies.push(self.copy(planned, content, &self.note(planned, &removed, now))?);
                    digests.push(sql.literal(digest));
                    dispositions.push(Disposition::Done);
                }
                _ => dispositions.push(Disposition::Changed),
            }
        }
        if !copies.is_empty() {
            DB::query(conn, NewRow::insert(sql, &step[0].message.source, copies)).await?;
            // The `coalesce` keeps the planner from reading all of the handler's rows.
            let mark = format!(
                "UPDATE idem_finished SET rerun_at = {now} WHERE {} AND coalesce(handler, '') = {}",
                one_of("digest", digests),
                sql.literal(&self.handler)
            );
            DB::query(conn, mark).await?;
        }
        Ok(dispositions)
    }

    /// Removes the claims that meet the condition and have one of these keys, and returns them by their keys. A key has a claim in each
    /// table while its handler moves to the table by days.
    async fn remove<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        condition: &str,
        keys: &[&str],
    ) -> sqlx::Result<HashMap<String, Vec<RemovedClaim>>> {
        let time = (DB::OPERATOR_SQL.milliseconds)("processed_at");
        let mut removed: HashMap<String, Vec<RemovedClaim>> = HashMap::new();
        for keys in keys.chunks(CHUNK) {
            for &table in &self.tables {
                let day = match table {
                    Table::ByDay => "CAST(day - date '1970-01-01' AS bigint)",
                    Table::Plain => "NULL",
                };
                let claims = done_claims::<DB>(table, condition, keys);
                let rows = DB::query(conn, format!("SELECT message_id, {day}, {time} {claims}"))
                    .await?
                    .rows;
                let gone = remove_claims::<DB>(conn, table, condition, keys).await?;
                for row in rows {
                    let claim = RemovedClaim {
                        key: row.text(0)?,
                        day: row.optional_number(1)?,
                        processed_at: row.number(2)?,
                    };
                    if gone.contains(&claim.key) {
                        removed.entry(claim.key.clone()).or_default().push(claim);
                    }
                }
            }
        }
        Ok(removed)
    }

    fn note(&self, planned: &PlannedMessage, removed: &HashMap<String, Vec<RemovedClaim>>, now: i64) -> RerunNote {
        let stored = |time| i64::try_from(milliseconds(time)).unwrap_or(i64::MAX);
        let keys = planned.keys.iter().chain(&planned.own_keys);
        let claims: Vec<RemovedClaim> = keys.filter_map(|key| removed.get(key)).flatten().cloned().collect();
        // A user's own table may have whole seconds. An earlier cancellation in that second must not count as a later one.
        let at_the_latest = |time: i64| if time % 1000 == 0 { time + 999 } else { time };
        let times = claims.iter().map(|claim| at_the_latest(claim.processed_at));
        RerunNote {
            handler: self.handler.clone(),
            digest: planned.message.digest.clone(),
            queued_at: now,
            first_run_at: times.fold(stored(planned.first_run_at), i64::min),
            earlier_rerun_at: planned.rerun_at.map(stored),
            claims,
        }
    }

    fn copy(
        &self,
        PlannedMessage { message, .. }: &PlannedMessage,
        (headers, payload): &(Headers, Vec<u8>),
        note: &RerunNote,
    ) -> sqlx::Result<NewRow> {
        let note = serde_json::to_vec(note).map_err(|error| sqlx::Error::Encode(error.into()))?;
        let mut headers = headers.clone();
        headers.retain(|(name, _)| name != RerunNote::HEADER);
        headers.push((RerunNote::HEADER.to_owned(), note));
        let wait = Wait {
            state: State::Ready,
            is_row_missing: false,
            // The operator may have paused the handler a moment ago, and count on settling effects before anything runs.
            after: if self.is_paused { UNTIL_PAUSED } else { Duration::ZERO },
            attempt: 1,
            error: None,
            held_up_by: None,
            holds_key: true,
        };
        let lane = message
            .key
            .as_ref()
            .map(|key| lane(&message.source, &self.handler, key));
        let content = (&payload[..], &headers[..], SystemTime::now());
        let copy = NewRow::copy(&self.handler, [&message.id, &message.message_type], content, lane, wait);
        Ok(copy.with_key(message.key.as_deref()))
    }
}

/// Reads the headers and the payloads of those messages that still have them, by their digests.
async fn read_contents<DB: Backend>(
    conn: &mut DB::Connection,
    step: &[PlannedMessage],
) -> sqlx::Result<HashMap<String, (Headers, Vec<u8>)>> {
    let digests = one_of(
        "digest",
        step.iter().map(|planned| DB::SYNTAX.literal(&planned.message.digest)),
    );
    let select = format!("SELECT digest, headers, payload FROM idem_finished WHERE {digests} AND is_whole = 1");
    let mut contents = HashMap::new();
    for row in DB::query(conn, select).await?.rows {
        let (headers, _) = decode_headers(&row.optional_bytes(1)?.unwrap_or_default());
        contents.insert(row.text(0)?, (headers, row.optional_bytes(2)?.unwrap_or_default()));
    }
    Ok(contents)
}

/// Returns the statement that marks the done effects of these claims as waiting for their messages again. The pruner then keeps
/// their results, and an operator can settle them as undone. The new `ends_at` shows that their copies are in the inbox, so they raise
/// no alarm.
fn reopen_effects<DB: Backend>(handler: &str, keys: &[String]) -> String {
    let sql = DB::SYNTAX;
    format!(
        "UPDATE idem_effects SET applied = {NOT_APPLIED}, ends_at = {} \
         WHERE consumer = {} AND {} AND state = 'done' AND owner = 0 AND NOT ({REPLACED})",
        sql.now,
        sql.literal(handler),
        one_of("message_id", keys.iter().map(|key| sql.literal(key)))
    )
}
