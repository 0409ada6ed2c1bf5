//! Plans a rerun: finds the message that has made each of a handler's claims.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, SystemTime};

use crate::backend::Backend;
use crate::backend::operations::Table;
use crate::backend::syntax::{milliseconds, one_of};
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::error::Error;
use crate::features::dead_letters::queries::select;
use crate::features::declarations::Records;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::{Finished, FinishedCall};
use crate::features::finished::table::FinishedMessages;
use crate::features::replicas::Replicas;
use crate::message::tombstone::time_of;
use crate::operating::operator::Operator;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::forget::period::{CHUNK, done_claims};
use crate::operating::operator::actions::outcome::{ActionError, Objection, ObjectionKind};
use crate::operating::operator::actions::rerun::plan::{LeftOut, PlannedMessage, Rerun, RerunPlan};

/// A kept message that the handler has processed or skipped.
struct Candidate {
    message: Finished,
    /// The call that processed it or, failing that, the one that skipped it. It has the keys of both.
    call: FinishedCall,
}

impl Candidate {
    fn new(mut message: Finished, handler: &str) -> Option<Self> {
        let mut calls = std::mem::take(&mut message.calls);
        calls.retain(|call| call.handler == handler && call.outcome != CallOutcome::Dead);
        calls.sort_by_key(|call| call.outcome);
        let mut calls = calls.into_iter();
        let mut call = calls.next()?;
        call.keys.extend(calls.flat_map(|other| other.keys));
        call.keys.sort();
        call.keys.dedup();
        Some(Self { message, call })
    }

    fn has_business_key(&self) -> bool {
        self.call.keys.iter().any(|key| key.starts_with('|'))
    }

    /// The keys under which other messages are duplicates of this one.
    fn identities(&self) -> impl Iterator<Item = &String> {
        let has_business_key = self.has_business_key();
        self.call
            .keys
            .iter()
            .filter(move |key| key.starts_with('|') == has_business_key)
    }

    /// Whether it is known to be the message that has made its claim. One that was only skipped may be a duplicate of another
    /// message that was not kept, unless its key is its own id.
    fn is_proven_maker(&self) -> bool {
        self.call.outcome == CallOutcome::Processed || self.identities().all(|key| *key == self.message.id)
    }

    /// Ranks the messages that share a key. The first is the one that has made the claim: it was processed, in the period or
    /// next to it. After a crash, that message may only have been kept as a duplicate, but earlier than the others.
    fn rank(&self, rerun: &Rerun) -> impl Ord + use<> {
        let at = self.call.rerun_at.unwrap_or(self.call.at);
        let distance = rerun
            .period
            .start
            .duration_since(at)
            .or(at.duration_since(rerun.period.end));
        let last_processed = (self.call.outcome == CallOutcome::Processed).then_some(Reverse(at));
        (
            self.call.outcome,
            distance.unwrap_or(Duration::ZERO),
            last_processed,
            at,
            self.call.arrival,
        )
    }
}

impl<DB: Backend> Actions<DB> {
    /// Plans to run finished messages again for one handler.
    ///
    /// # Errors
    ///
    /// It objects if no messages are kept, if the period is not over, or if the handler has versions or an effect with
    /// `no_ledger`.
    pub async fn plan_rerun(&self, rerun: &Rerun) -> Result<RerunPlan, ActionError> {
        if !self.exists(&FINISHED_TABLE).await? {
            let remedy = "a service only keeps them from the time when it has `keep_finished`. Without them, remove the claims \
                with `idem forget`, and have the messages sent again";
            return Err(ObjectionKind::Missing
                .because("this database keeps no finished messages", remedy)
                .into());
        }
        let handler = &rerun.handler;
        let replicas = Replicas::read(&self.pool).await?;
        let shape = Operator::new(&self.pool).shape().await.map_err(Error::at_finished)?;
        let mut plan = RerunPlan {
            left_out: LeftOut::default(),
            kept_since: None,
            messages: Vec::new(),
            handler: handler.clone(),
            is_paused: replicas.is_paused_everywhere(handler),
            tables: shape.tables().collect(),
            condition: self.claims_in_period(handler, &rerun.period).await?,
        };

        let digests = match &rerun.digest {
            Some(digest) => vec![digest.clone()],
            None => self.digests_in_period(rerun, &mut plan).await?,
        };
        let mut candidates = Vec::new();
        for digests in digests.chunks(CHUNK) {
            let messages = FinishedMessages::new(&self.pool).read(digests, 0).await?;
            candidates.extend(
                messages
                    .into_iter()
                    .filter_map(|message| Candidate::new(message, handler)),
            );
        }
        self.require_ledger(handler, &candidates).await?;

        let times = self.times_of_claims(&plan, &candidates).await?;
        let mut chosen = Vec::new();
        for candidate in makers_of_claims(candidates, &times, rerun) {
            match reason_to_leave_out(&mut plan.left_out, &candidate, rerun, &times, &replicas) {
                Some(count) => *count += 1,
                None => chosen.push(candidate),
            }
        }

        // The claims of one transaction have the same time.
        chosen.sort_by_cached_key(|Candidate { call, .. }| {
            (call.keys.iter().filter_map(|key| times.get(key)).max(), call.arrival)
        });
        for Candidate { message, mut call } in chosen {
            call.keys.retain(|key| times.contains_key(key));
            plan.messages.push(PlannedMessage {
                message,
                keys: call.keys,
            });
        }
        Ok(plan)
    }

    /// Returns the digests of the kept messages that have one of the period's claims. Counts the claims that have no such
    /// message, and the messages that have no claim.
    async fn digests_in_period(&self, rerun: &Rerun, plan: &mut RerunPlan) -> Result<Vec<String>, ActionError> {
        let sql = DB::SYNTAX;
        let handler = sql.literal(&rerun.handler);
        let claims = self
            .plan_forget_period(&rerun.handler, rerun.period.clone(), true)
            .await?;
        plan.left_out.unprocessed = claims.unprocessed;

        let mut digests = BTreeSet::new();
        let keys: Vec<&str> = claims.keys().collect();
        for keys in keys.chunks(CHUNK) {
            // The `coalesce` keeps the planner from reading all of the handler's rows.
            let query = format!(
                "SELECT message_id, digest FROM idem_finished WHERE {} AND coalesce(handler, '') = {handler} AND outcome <> '{}'",
                one_of("message_id", keys.iter().map(|key| sql.literal(key))),
                CallOutcome::Dead.name()
            );
            let rows = select(&self.pool, &query, |row| Ok((row.text(0)?, row.text(1)?))).await?;
            let kept: HashSet<&str> = rows.iter().map(|(key, _)| key.as_str()).collect();
            plan.left_out.not_kept += keys.iter().filter(|key| !kept.contains(*key)).count() as u64;
            digests.extend(rows.into_iter().map(|(_, digest)| digest));
        }

        let has_no_claim = plan.tables.iter().map(|table| {
            let table = table.name();
            format!(
                "NOT EXISTS (SELECT 1 FROM {table} AS c WHERE c.consumer = {handler} AND c.message_id = f.message_id)"
            )
        });
        let without_claim = format!(
            "SELECT count(DISTINCT digest) FROM idem_finished AS f WHERE handler = {handler} AND kept_at >= {} AND kept_at < {} \
               AND outcome = '{}' AND {}",
            milliseconds(rerun.period.start),
            milliseconds(rerun.period.end),
            CallOutcome::Processed.name(),
            has_no_claim.collect::<Vec<_>>().join(" AND ")
        );
        let counts = select(&self.pool, &without_claim, |row| row.number(0)).await?;
        plan.left_out.without_claim = counts.iter().sum::<i64>().unsigned_abs();

        let oldest = format!("SELECT kept_at FROM idem_finished WHERE handler = {handler} ORDER BY kept_at LIMIT 1");
        let oldest = select(&self.pool, &oldest, |row| row.number(0))
            .await?
            .pop()
            .map(time_of);
        plan.kept_since = oldest.filter(|oldest: &SystemTime| *oldest > rerun.period.start);
        Ok(Vec::from_iter(digests))
    }

    /// Objects if the handler has an effect with `no_ledger`, or had one when it ran any of these messages.
    async fn require_ledger(&self, handler: &str, candidates: &[Candidate]) -> Result<(), ActionError> {
        let records = Records::read(&self.pool).await?;
        let mut own = records.handlers.iter().filter(|record| record.consumer == handler);
        if own.any(|record| record.has_effect_without_ledger) || candidates.iter().any(|one| !one.call.has_ledger) {
            return Err(calls_again(handler).into());
        }
        Ok(())
    }

    /// Returns the times of those of the candidates' claims that were made in the period, by their keys. A key that has claims
    /// on several days stands for several messages, and is left out.
    async fn times_of_claims(
        &self,
        plan: &RerunPlan,
        candidates: &[Candidate],
    ) -> Result<HashMap<String, String>, Error> {
        let keys = candidates.iter().flat_map(|candidate| &candidate.call.keys);
        let keys = Vec::from_iter(keys.map(String::as_str).collect::<BTreeSet<_>>());
        let time = (DB::OPERATOR_SQL.rfc3339)("max(processed_at)");
        let mut times = HashMap::new();
        let mut ambiguous = Vec::new();
        for &table in &plan.tables {
            for keys in keys.chunks(CHUNK) {
                let claims = done_claims::<DB>(table, &plan.condition, keys);
                let query = format!("SELECT message_id, {time}, count(*) {claims} GROUP BY message_id");
                let read = select(&self.pool, &query, |row| {
                    Ok((row.text(0)?, row.text(1)?, row.number(2)?))
                });
                for (key, time, claims) in read.await? {
                    if table == Table::ByDay && claims > 1 {
                        ambiguous.push(key.clone());
                    }
                    times.insert(key, time);
                }
            }
        }
        for key in ambiguous {
            times.remove(&key);
        }
        Ok(times)
    }
}

fn calls_again(handler: &str) -> Objection {
    let what = format!("`{handler}` has or had an effect with `no_ledger`, which a rerun would call again");
    ObjectionKind::Conflict.because(what, "repair the data of its messages by hand")
}

/// Keeps the one candidate that has made each claim of the period.
fn makers_of_claims(candidates: Vec<Candidate>, times: &HashMap<String, String>, rerun: &Rerun) -> Vec<Candidate> {
    let mut makers: BTreeMap<&String, usize> = BTreeMap::new();
    for (index, candidate) in candidates.iter().enumerate() {
        for key in candidate.identities().filter(|key| times.contains_key(*key)) {
            let maker = makers.entry(key).or_insert(index);
            if candidate.rank(rerun) < candidates[*maker].rank(rerun) {
                *maker = index;
            }
        }
    }
    let makers: HashSet<usize> = makers.into_values().collect();
    let all = candidates.into_iter().enumerate();
    all.filter(|(index, _)| makers.contains(index))
        .map(|(_, candidate)| candidate)
        .collect()
}

/// Returns the count that a message belongs to, if it must not run again.
fn reason_to_leave_out<'l>(
    left_out: &'l mut LeftOut,
    candidate: &Candidate,
    rerun: &Rerun,
    times: &HashMap<String, String>,
    replicas: &Replicas,
) -> Option<&'l mut u64> {
    let Candidate { message, call } = candidate;
    // A table of claims may round its times to seconds, and so date a rerun's own claim back into the period.
    let is_rerun = call
        .rerun_at
        .is_some_and(|at| !rerun.takes_earlier_reruns || at >= rerun.period.end);
    let mut sources = replicas.processes.iter().flat_map(|process| &process.consumers);
    let has_inbox = sources.any(|source| {
        let has_handler = source.handlers.iter().any(|handler| handler.consumer == rerun.handler);
        source.name == message.source && source.has_inbox && has_handler
    });

    if is_rerun {
        Some(&mut left_out.rerun_before)
    } else if message.bytes.is_none() || !candidate.is_proven_maker() {
        Some(&mut left_out.not_kept)
    } else if candidate.has_business_key() && !rerun.takes_business_keys {
        Some(&mut left_out.business_keys)
    } else if candidate.has_business_key() && !call.keys.iter().all(|key| times.contains_key(key)) {
        Some(&mut left_out.without_claim)
    } else if !has_inbox {
        Some(&mut left_out.without_inbox)
    } else {
        None
    }
}
