//! Plans a rerun: finds the message that has made each of a handler's claims.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::operations::Table;
use crate::backend::syntax::{milliseconds, one_of};
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::error::Error;
use crate::features::dead_letters::queries::select;
use crate::features::declarations::Records;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::Finished;
use crate::features::finished::table::FinishedMessages;
use crate::features::replicas::Replicas;
use crate::message::tombstone::time_of;
use crate::operating::operator::Operator;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::forget::period::{CHUNK, done_claims};
use crate::operating::operator::actions::outcome::{ActionError, Objection, ObjectionKind};
use crate::operating::operator::actions::rerun::candidates::{Candidate, Claimants};
use crate::operating::operator::actions::rerun::plan::{LeftOut, PlannedMessage, Rerun, RerunPlan, Selection};

impl<DB: Backend> Actions<DB> {
    /// Plans to run finished messages again for one handler.
    ///
    /// # Errors
    ///
    /// It objects if no messages are kept, if the period is not over, or if the handler has versions or an effect with
    /// `no_ledger`. It objects that the rerun is [doubtful](ObjectionKind::Doubtful) if it needs a choice of
    /// [releases](Rerun::releases) or of a [payload](Rerun::payload).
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
            rerun_at: None,
            other_payloads: 0,
            messages: Vec::new(),
            handler: handler.clone(),
            is_paused: replicas.is_paused_everywhere(handler),
            tables: shape.tables().collect(),
            condition: self.claims_in_period(handler, &rerun.period).await?,
        };

        let candidates = match &rerun.selection {
            Selection::All => {
                let digests = self.digests_in_period(rerun, &mut plan).await?;
                self.candidates(handler, digests).await?
            }
            Selection::Digest(digest) => self.with_duplicates(handler, [digest.clone()].into()).await?,
            Selection::Ids(ids) => self.with_duplicates(handler, self.digests_of(ids).await?).await?,
        };
        self.require_ledger(handler, &candidates).await?;
        let reruns = candidates.iter().filter_map(|candidate| candidate.call.rerun_at);
        plan.rerun_at = reruns.max().filter(|at| *at >= rerun.period.end);

        let times = self.times_of_claims(&plan, &candidates).await?;
        let mut claims = Claimants::of(&candidates, &times, rerun);
        claims.retain(|claimants| claimants.all().any(|one| is_selected(&one.message, &rerun.selection)));
        if let Selection::Ids(ids) = &rerun.selection {
            count_missing_ids(&mut plan.left_out, ids, &candidates, &claims);
        }
        let mut chosen = Vec::new();
        for claimants in claims {
            match reason_to_leave_out(&mut plan.left_out, &claimants, rerun, &times, &replicas) {
                Some(count) => *count += 1,
                None => chosen.push(claimants),
            }
        }
        plan.left_out.other_releases = self.pick_releases(rerun, &mut chosen).await?;

        // The claims of one transaction have the same time.
        chosen.sort_by_cached_key(|claimants| {
            let call = &claimants.maker.call;
            (call.keys.iter().filter_map(|key| times.get(key)).max(), call.arrival)
        });
        let picked = self.pick_payloads(rerun, &chosen).await?;
        for (claimants, pick) in chosen.iter().zip(picked) {
            if pick.message.bytes.is_none() {
                plan.left_out.not_kept += 1;
            } else if !has_inbox(&replicas, &pick.message, handler) {
                plan.left_out.without_inbox += 1;
            } else {
                plan.other_payloads += u64::from(pick.message.digest != claimants.maker.message.digest);
                plan.messages.push(planned(pick, claimants, &times));
            }
        }
        self.require_no_waiting_payload(handler, &plan.messages).await?;
        Ok(plan)
    }

    /// Reads those of these messages that the handler has processed or skipped.
    async fn candidates(&self, handler: &str, digests: BTreeSet<String>) -> Result<Vec<Candidate>, Error> {
        let mut candidates = Vec::new();
        for digests in Vec::from_iter(digests).chunks(CHUNK) {
            let messages = FinishedMessages::new(&self.pool).read(digests, 0).await?;
            candidates.extend(
                messages
                    .into_iter()
                    .filter_map(|message| Candidate::new(message, handler)),
            );
        }
        Ok(candidates)
    }

    /// Like [`candidates`](Self::candidates), and adds the messages that have the same keys.
    async fn with_duplicates(&self, handler: &str, digests: BTreeSet<String>) -> Result<Vec<Candidate>, Error> {
        let named = self.candidates(handler, digests).await?;
        let keys: Vec<&str> = named
            .iter()
            .flat_map(Candidate::identities)
            .map(String::as_str)
            .collect();
        let mut digests = BTreeSet::new();
        for keys in keys.chunks(CHUNK) {
            let calls = self.calls_with(handler, keys).await?;
            digests.extend(calls.into_iter().map(|(_, digest)| digest));
        }
        self.candidates(handler, digests).await
    }

    /// Returns the digests of the kept messages with these ids.
    async fn digests_of(&self, ids: &[String]) -> Result<BTreeSet<String>, Error> {
        let ids = one_of("message_id", ids.iter().map(|id| DB::SYNTAX.literal(id)));
        let query = format!("SELECT digest FROM idem_finished WHERE {ids} AND outcome = ''");
        Ok(BTreeSet::from_iter(
            select(&self.pool, &query, |row| row.text(0)).await?,
        ))
    }

    /// Returns the key and the message's digest for each call in which the handler has processed or skipped one of these keys.
    async fn calls_with(&self, handler: &str, keys: &[&str]) -> Result<Vec<(String, String)>, Error> {
        let sql = DB::SYNTAX;
        // The `coalesce` keeps the planner from reading all of the handler's rows.
        let query = format!(
            "SELECT message_id, digest FROM idem_finished WHERE {} AND coalesce(handler, '') = {} AND outcome <> '{}'",
            one_of("message_id", keys.iter().map(|key| sql.literal(key))),
            sql.literal(handler),
            CallOutcome::Dead.name()
        );
        select(&self.pool, &query, |row| Ok((row.text(0)?, row.text(1)?))).await
    }

    /// Returns the digests of the kept messages that have one of the period's claims. Counts the claims that have no such
    /// message, and the messages that have no claim.
    async fn digests_in_period(&self, rerun: &Rerun, plan: &mut RerunPlan) -> Result<BTreeSet<String>, ActionError> {
        let sql = DB::SYNTAX;
        let handler = sql.literal(&rerun.handler);
        let claims = self
            .plan_forget_period(&rerun.handler, rerun.period.clone(), true)
            .await?;
        plan.left_out.unprocessed = claims.unprocessed;

        let mut digests = BTreeSet::new();
        let keys: Vec<&str> = claims.keys().collect();
        for keys in keys.chunks(CHUNK) {
            let rows = self.calls_with(&rerun.handler, keys).await?;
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
        Ok(digests)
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

fn is_selected(message: &Finished, selection: &Selection) -> bool {
    match selection {
        Selection::All => true,
        Selection::Digest(digest) => message.digest == *digest,
        Selection::Ids(ids) => ids.contains(&message.id),
    }
}

/// Counts the ids whose messages are not kept, or have no claim in the period.
fn count_missing_ids(left_out: &mut LeftOut, ids: &[String], candidates: &[Candidate], claims: &[Claimants<'_>]) {
    let kept: HashSet<&String> = candidates.iter().map(|one| &one.message.id).collect();
    let claimants = claims.iter().flat_map(Claimants::all);
    let claimed: HashSet<&String> = claimants.map(|one| &one.message.id).collect();
    for id in BTreeSet::from_iter(ids) {
        if !kept.contains(id) {
            left_out.not_kept += 1;
        } else if !claimed.contains(id) {
            left_out.without_claim += 1;
        }
    }
}

/// Plans to run `pick` for the claims that the maker has in the period.
fn planned(pick: &Candidate, claimants: &Claimants<'_>, times: &HashMap<String, String>) -> PlannedMessage {
    let identities: Vec<&String> = pick.identities().collect();
    let (mut keys, own_keys): (Vec<String>, _) = pick
        .call
        .keys
        .iter()
        .cloned()
        .partition(|key| identities.contains(&key));
    keys.retain(|key| times.contains_key(key));
    PlannedMessage {
        message: pick.message.clone(),
        keys,
        own_keys,
        first_run_at: pick.first_at.min(claimants.maker.first_at),
        rerun_at: pick.call.rerun_at,
    }
}

/// Whether a process has reported the message's source with this handler and an inbox.
fn has_inbox(replicas: &Replicas, message: &Finished, handler: &str) -> bool {
    let mut sources = replicas.processes.iter().flat_map(|process| &process.consumers);
    sources.any(|source| {
        let has_handler = source.handlers.iter().any(|own| own.consumer == handler);
        source.name == message.source && source.has_inbox && has_handler
    })
}

/// Returns the count that a message belongs to, if it must not run again.
fn reason_to_leave_out<'l>(
    left_out: &'l mut LeftOut,
    claimants: &Claimants<'_>,
    rerun: &Rerun,
    times: &HashMap<String, String>,
    replicas: &Replicas,
) -> Option<&'l mut u64> {
    let candidate = claimants.maker;
    let Candidate { message, call, .. } = candidate;
    // A table of claims may round its times to seconds, and so date a rerun's own claim back into the period.
    let mut reruns = claimants.all().filter_map(|one| one.call.rerun_at);
    let is_rerun = reruns.any(|at| !rerun.takes_earlier_reruns || at >= rerun.period.end);

    if is_rerun {
        Some(&mut left_out.rerun_before)
    } else if message.bytes.is_none() || !candidate.is_proven_maker() {
        Some(&mut left_out.not_kept)
    } else if candidate.has_business_key() && !rerun.takes_business_keys {
        Some(&mut left_out.business_keys)
    } else if candidate.has_business_key() && !call.keys.iter().all(|key| times.contains_key(key)) {
        Some(&mut left_out.without_claim)
    } else if !has_inbox(replicas, message, &rerun.handler) {
        Some(&mut left_out.without_inbox)
    } else {
        None
    }
}
