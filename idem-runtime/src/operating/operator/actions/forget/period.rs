//! Removes all claims that a handler made in a period, so that those messages can run again.

use std::ops::Range;
use std::time::SystemTime;

use super::failed;
use crate::backend::Backend;
use crate::backend::operations::Table;
use crate::backend::syntax::one_of;
use crate::error::step::Step;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition, ObjectionKind};
use crate::operating::operator::{IS_BUSINESS_KEY, Operator, lossy};

/// How many claims one query reads while the action is planned.
const PAGE: usize = 20_000;

/// How many claims one transaction removes.
pub(crate) const CHUNK: usize = 400;

/// The condition that a claim's message was processed, and is neither a dead letter nor dropped.
const IS_DONE: &str = "coalesce(result, '') NOT LIKE '!%'";

/// The claims of a period that are about to be removed.
#[derive(Debug)]
pub struct ForgetPeriodPlan {
    /// How many claims of the period stay, because their messages are dead letters or were dropped.
    pub unprocessed: u64,
    /// How many business keys of the period stay, because they were not asked for.
    pub business_keys: u64,
    claims: Vec<(Table, String)>,
    consumer: String,
    /// The condition for the handler's claims in the period.
    condition: String,
}

impl ForgetPeriodPlan {
    /// The claims' keys in their stored form, in which a business key starts with `|`.
    pub fn keys(&self) -> impl ExactSizeIterator<Item = &str> {
        self.claims.iter().map(|(_, key)| key.as_str())
    }

    /// Describes what removing the claims would do, in whole sentences. Backticks mark code.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let consumer = &self.consumer;
        vec![
            format!(
                "Each of these messages runs again if it is sent to `{consumer}` again. That includes those that were \
                 processed correctly in this period, which then take effect twice."
            ),
            "Nothing is undone, and nothing is redelivered: only the sender can do that.".to_owned(),
        ]
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans to remove the claims of the messages that a handler has processed in a period, and with `takes_business_keys` those
    /// of their business keys too. It objects if the period is not over, or the handler has versions.
    pub async fn plan_forget_period(
        &self,
        consumer: &str,
        period: Range<SystemTime>,
        takes_business_keys: bool,
    ) -> Result<ForgetPeriodPlan, ActionError> {
        let mut plan = ForgetPeriodPlan {
            unprocessed: 0,
            business_keys: 0,
            claims: Vec::new(),
            consumer: consumer.to_owned(),
            condition: self.claims_in_period(consumer, &period).await?,
        };
        let operator = Operator::new(&self.pool);
        for table in operator.shape().await.map_err(failed)?.tables() {
            let read = read_claims(&operator, table, takes_business_keys, &mut plan);
            read.await.map_err(failed)?;
        }
        Ok(plan)
    }

    /// Returns the condition for a handler's claims in a period. It objects if those must not be removed.
    pub(crate) async fn claims_in_period(
        &self,
        consumer: &str,
        period: &Range<SystemTime>,
    ) -> Result<String, ActionError> {
        let sql = DB::OPERATOR_SQL;
        let operator = Operator::new(&self.pool);
        let since = (sql.time)(period.start);
        let until = (sql.time)(period.end);
        let is_over = format!(
            "SELECT 1 {} WHERE {until} <= {}",
            DB::SYNTAX.no_table,
            (sql.minutes_ago)(0)
        );
        if period.is_empty() || operator.rows(&is_over).await.map_err(failed)?.is_empty() {
            let remedy = "give an end that is after the start, and in the past";
            return Err(ObjectionKind::Invalid
                .because("the period is empty or not over", remedy)
                .into());
        }

        // A claim with a version is rewritten by each message of its key, so the period says nothing about which it covers.
        let of_consumer = format!("consumer = {}", (sql.text)(consumer));
        let versioned = format!(
            "SELECT 1 FROM processed_messages WHERE {of_consumer} AND version IS NOT NULL \
             AND coalesce(result, '') NOT LIKE '!:%' LIMIT 1"
        );
        if !operator.rows(&versioned).await.map_err(failed)?.is_empty() {
            let what =
                format!("`{consumer}` has a `version`, and without its claims even old versions would count as new");
            let remedy = "have the sender publish each aggregate again with a higher version";
            return Err(ObjectionKind::Conflict.because(what, remedy).into());
        }
        Ok(format!(
            "{of_consumer} AND processed_at >= {since} AND processed_at < {until}"
        ))
    }

    /// Removes the plan's claims in short transactions. A claim that was rewritten after the plan was made stays. The result's
    /// items are positions among the plan's [keys](ForgetPeriodPlan::keys).
    pub async fn apply_forget_period(&self, plan: &ForgetPeriodPlan) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Prune).await?;
        let operator = Operator::new(&self.pool);
        let mut dispositions = Vec::new();
        let runs = plan.claims.chunk_by(|one, next| one.0 == next.0);
        let chunks: Vec<&[(Table, String)]> = runs.flat_map(|run| run.chunks(CHUNK)).collect();
        for chunk in chunks {
            let removed = remove(&operator, plan, chunk, &recorder).await.map_err(failed)?;
            for (_, key) in chunk {
                let is_removed = removed.contains(key);
                dispositions.push(if is_removed {
                    Disposition::Done
                } else {
                    Disposition::Changed
                });
            }
        }
        let mut applied = Applied::new(recorder.is_active);
        applied.items.extend((0..).zip(dispositions));
        Ok(applied)
    }
}

/// Adds the period's claims in one table to the plan, or counts them among those that stay.
async fn read_claims<DB: Backend>(
    operator: &Operator<DB>,
    table: Table,
    takes_business_keys: bool,
    plan: &mut ForgetPeriodPlan,
) -> sqlx::Result<()> {
    let mut after = String::new();
    loop {
        let select = format!(
            "SELECT message_id, min(CASE WHEN {IS_DONE} THEN 1 ELSE 0 END), max(CASE WHEN {IS_BUSINESS_KEY} THEN 1 ELSE 0 END) \
             FROM {} WHERE {} AND message_id > {} GROUP BY message_id ORDER BY message_id LIMIT {PAGE}",
            table.name(),
            plan.condition,
            (DB::OPERATOR_SQL.text)(&after)
        );
        let rows = operator.rows(&select).await?;
        for row in &rows {
            after = lossy(&**row, 0)?.unwrap_or_default();
            let is_business_key = row.number(2)? != 0;
            if row.number(1)? == 0 {
                plan.unprocessed += u64::from(takes_business_keys || !is_business_key);
            } else if is_business_key && !takes_business_keys {
                plan.business_keys += 1;
            } else {
                plan.claims.push((table, after.clone()));
            }
        }
        if rows.len() < PAGE {
            return Ok(());
        }
    }
}

/// Removes those of these claims of one table that are still in the period, and returns their keys.
async fn remove<DB: Backend>(
    operator: &Operator<DB>,
    plan: &ForgetPeriodPlan,
    chunk: &[(Table, String)],
    recorder: &Recorder<'_>,
) -> sqlx::Result<Vec<String>> {
    let Some((table, _)) = chunk.first() else {
        return Ok(Vec::new());
    };
    let mut tx = operator.begin().await?;
    // SQLite has no FOR UPDATE, and could not start writing after a read if another process has written meanwhile.
    if DB::SYNTAX.is_embedded {
        DB::query(&mut tx, "DELETE FROM processed_messages WHERE 1 = 0").await?;
    }
    let keys: Vec<&str> = chunk.iter().map(|(_, key)| key.as_str()).collect();
    let removed = remove_claims::<DB>(&mut tx, *table, &plan.condition, &keys).await?;

    let subject = |key: &String| Subject {
        previous_state: Some("done".to_owned()),
        ..Subject::message(Some(&plan.consumer), key)
    };
    let subjects: Vec<Subject> = removed.iter().map(subject).collect();
    recorder.write::<DB>(&mut tx, Action::Forget, &subjects).await?;
    tx.commit().await?;
    Ok(removed)
}

/// Returns the FROM and WHERE clauses for those claims of processed messages that meet `condition` and have one of these keys.
pub(crate) fn done_claims<DB: Backend>(table: Table, condition: &str, keys: &[&str]) -> String {
    // Use plain constants. PostgreSQL would evaluate each conversion again for every row of the period.
    let keys = one_of("message_id", keys.iter().map(|key| DB::SYNTAX.literal(key)));
    format!("FROM {} WHERE {condition} AND {keys} AND {IS_DONE}", table.name())
}

/// Removes the [`done_claims`] in an open transaction, and returns their keys.
pub(crate) async fn remove_claims<DB: Backend>(
    conn: &mut DB::Connection,
    table: Table,
    condition: &str,
    keys: &[&str],
) -> sqlx::Result<Vec<String>> {
    let claims = done_claims::<DB>(table, condition, keys);
    let locked = DB::query(conn, format!("SELECT message_id {claims} {}", DB::SYNTAX.for_update)).await?;
    let mut removed = Vec::new();
    for row in locked.rows {
        removed.extend(lossy(&*row, 0)?);
    }
    DB::query(conn, format!("DELETE {claims}")).await?;
    Ok(removed)
}
