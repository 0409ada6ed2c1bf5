//! Remembers the last tick of each schedule, and adds one message for each tick.

use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::syntax::milliseconds;
use crate::error::Error;
use crate::inbox::queue::{Queue, wake};
use crate::inbox::row::NewRow;
use crate::inbox::statements::{read, run};
use crate::message::tombstone::time_of;
use crate::protocol::autonomous::Transaction;

#[doc(hidden)]
#[allow(clippy::missing_errors_doc, reason = "each method fails if the database does")]
impl<DB: Backend> Queue<DB> {
    /// The database's time, and that of this schedule's last tick. A new schedule starts now.
    pub async fn last_tick(&self, schedule: &str) -> Result<[SystemTime; 2], Error> {
        let sql = DB::SYNTAX;
        let name = self.schedule(schedule);
        let create = format!(
            "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({name}, 0, {}, 0) {} token = idem_leases.token",
            sql.now,
            (sql.or_update)("name")
        );
        let select = format!("SELECT {}, token FROM idem_leases WHERE name = {name}", sql.now);
        let rows = run(&self.pool, &[create, select]).await?.rows;
        let times = read(&rows, |row| Ok([row.number(0)?, row.number(1)?].map(time_of)))?.pop();
        times.ok_or_else(|| Error::at_inbox(sqlx::Error::RowNotFound))
    }

    /// Adds the message of a tick, unless that tick or a later one has had its message.
    pub async fn tick(&self, schedule: &str, tick: SystemTime, message: NewRow) -> Result<(), Error> {
        let insert = self.insert(&[message])?;
        let tick = milliseconds(tick);
        let name = self.schedule(schedule);
        let advance = format!("UPDATE idem_leases SET token = {tick} WHERE name = {name} AND token < {tick}");
        let mut tx = Transaction::begin(&self.pool).await?;
        let ticked = async {
            if DB::query(tx.connection(), advance).await?.changed > 0 {
                DB::query(tx.connection(), insert).await?;
            }
            Ok(())
        };
        let ticked = ticked.await;
        tx.end(ticked, Error::at_inbox).await.inspect(|()| wake())
    }

    fn schedule(&self, schedule: &str) -> String {
        DB::SYNTAX.text(&format!("schedule {} {schedule}", self.name()))
    }
}
