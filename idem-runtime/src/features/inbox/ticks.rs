//! Remembers the last *tick* of each cron schedule, the last time at which it fired, and adds one message to the inbox
//! for each tick.

use std::ops::RangeInclusive;
use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::route::tenant_of;
use crate::backend::syntax::milliseconds;
use crate::error::Error;
use crate::features::inbox::announcements::wake;
use crate::features::inbox::queue::{MOST_ROWS, Queue};
use crate::features::inbox::row::NewRow;
use crate::features::inbox::statements::run;
use crate::message::tombstone::time_of;
use crate::protocol::autonomous::Transaction;

/// What the database knows about the schedules of one type of message.
#[derive(Debug)]
pub struct Ticks {
    /// The database's time.
    pub now: SystemTime,
    /// Each expression that the type has, or has had.
    pub expressions: Vec<Expression>,
    /// The id of the oldest tick that is still in the inbox, and when its message was sent.
    pub unfinished: Option<(String, SystemTime)>,
}

/// The progress of one cron expression.
#[derive(Debug)]
pub struct Expression {
    /// The expression, as the program wrote it.
    pub cron: String,
    /// No tick up to this time is due any more.
    pub last: SystemTime,
    /// When a process with this expression last looked for a tick. 1970 if only earlier releases have.
    pub seen: SystemTime,
}

/// In these methods, a `schedule` is the message's type, a space, and the cron expression.
#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// Reads the state of the schedules for the message type `kind`: the database's time, the last tick of each cron
    /// expression, and the oldest scheduled message that is not processed yet.
    pub async fn ticks(&self, kind: &str) -> Result<Ticks, Error> {
        let sql = DB::SYNTAX;
        // Select the database's time, and the oldest scheduled message of this type that is still in the inbox. Such a
        // message's id is its type, an `@` and its time, which starts with the year. So all those ids sort between `@2`
        // and `@3`.
        let oldest = format!(
            "FROM idem_inbox WHERE message_id > {} AND message_id < {} AND {} AND state <> 'delayed' \
             ORDER BY message_id LIMIT 1",
            sql.literal(&format!("{kind}@2")),
            sql.literal(&format!("{kind}@3")),
            self.is_in_queue()
        );
        let head = format!(
            "SELECT {}, (SELECT message_id {oldest}), (SELECT sent_at {oldest})",
            sql.now
        );

        // Each cron expression has a row in `idem_leases`. Its `token` is the last tick, and its `ends_at` is when a
        // process last ran it. The row's name is `prefix`, followed by the expression.
        let all = "SELECT name, token, ends_at FROM idem_leases WHERE name LIKE 'schedule %'";
        let rows = run(&self.pool, &[format!("{head}; {all}")]).await?.rows;
        let prefix = self.schedule(&format!("{kind} "));
        let read = || {
            let (head, rows) = rows.split_first().ok_or(sqlx::Error::RowNotFound)?;
            let mut expressions = Vec::new();
            for row in rows {
                if let Some(cron) = row.text(0)?.strip_prefix(&prefix) {
                    expressions.push(Expression {
                        cron: cron.to_owned(),
                        last: time_of(row.number(1)?),
                        seen: time_of(row.number(2)?),
                    });
                }
            }
            Ok(Ticks {
                now: time_of(head.number(0)?),
                expressions,
                unfinished: head.optional_text(1)?.zip(head.optional_number(2)?.map(time_of)),
            })
        };
        read().map_err(Error::at_inbox)
    }

    /// Notes that a process runs this schedule, and that no tick up to `last` is due.
    pub async fn watch_schedule(&self, schedule: &str, last: SystemTime) -> Result<(), Error> {
        let sql = DB::SYNTAX;
        let upsert = format!(
            "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({}, 0, {}, {now}) {} ends_at = {now}",
            sql.literal(&self.schedule(schedule)),
            milliseconds(last),
            (sql.or_update)("name"),
            now = sql.now,
        );
        let advance = self.advance(schedule, last..=last);
        run(&self.pool, &[format!("{advance}; {upsert}")]).await.map(drop)
    }

    /// Passes over the schedule's ticks up to this one, without a message.
    pub async fn skip_ticks(&self, schedule: &str, tick: SystemTime) -> Result<(), Error> {
        run(&self.pool, &[self.advance(schedule, tick..=tick)]).await.map(drop)
    }

    /// Adds these messages for a range of ticks, unless its first tick or a later one was already dealt with. Returns
    /// whether it did.
    pub async fn tick(
        &self,
        schedule: &str,
        ticks: RangeInclusive<SystemTime>,
        messages: Vec<NewRow>,
    ) -> Result<bool, Error> {
        let inserts = messages.chunks(MOST_ROWS).map(|rows| self.insert(rows.to_vec()));
        let inserts = inserts.collect::<Result<Vec<_>, _>>()?;
        let advance = self.advance(schedule, ticks);
        let mut tx = Transaction::begin_brief(&self.pool).await?;
        let ticked = async {
            if DB::query(tx.connection(), advance).await?.changed == 0 {
                return Ok(false);
            }
            for insert in inserts {
                DB::query(tx.connection(), insert).await?;
            }
            Ok(true)
        };
        let ticked = ticked.await;
        let has_ticked = tx.end(ticked, Error::at_inbox).await?;
        wake(tenant_of(&self.pool).as_ref());
        Ok(has_ticked)
    }

    /// Returns an UPDATE that records the last of these ticks, and matches only if the recorded one is before the first.
    fn advance(&self, schedule: &str, ticks: RangeInclusive<SystemTime>) -> String {
        let name = DB::SYNTAX.literal(&self.schedule(schedule));
        let (first, last) = ticks.into_inner();
        format!(
            "UPDATE idem_leases SET token = {} WHERE name = {name} AND token < {}",
            milliseconds(last),
            milliseconds(first)
        )
    }

    /// The name of the schedule's row.
    fn schedule(&self, schedule: &str) -> String {
        format!("schedule {} {schedule}", self.name())
    }
}
