//! Sends a [`Script`] to PostgreSQL.

use std::mem::take;

use sqlx::{PgConnection, SqlStr};

use crate::backend::query::QueryResult;
use crate::backend::script::{Mode, Script, Step};
use crate::databases::postgres::bound;
use crate::databases::postgres::data::stage;
use crate::databases::postgres::query::{BOUND, query};
use crate::util::sqlx_internals::detached::start;
use crate::util::sqlx_internals::nesting;

/// Joins the steps into one packet of plain text, except for those that are sent with their own parameters.
pub(super) async fn send(conn: &mut PgConnection, script: Script) -> sqlx::Result<QueryResult> {
    let mut sender = Sender {
        conn,
        packet: String::new(),
        starts_with_begin: false,
        is_between_packets: false,
        result: QueryResult::default(),
    };
    let sent = sender.send(script).await;
    // The caller rolls back after a database error.
    if matches!(sent, Ok(()) | Err(sqlx::Error::Database(_))) {
        sender.is_between_packets = false;
    }
    sent.map(|()| take(&mut sender.result))
}

struct Sender<'c> {
    conn: &'c mut PgConnection,
    /// The statements that have not been sent yet.
    packet: String,
    starts_with_begin: bool,
    /// Whether a transaction may be open whose COMMIT is in a later packet.
    is_between_packets: bool,
    result: QueryResult,
}

impl Sender<'_> {
    async fn send(&mut self, script: Script) -> sqlx::Result<()> {
        for Step { mode, statement } in script.steps {
            let is_prepared = statement.is_fixed && script.may_prepare;
            let is_bound = is_prepared || statement.is_insert;
            match mode {
                Mode::Current if is_bound || statement.binds_keys => {
                    self.flush().await?;
                    self.result.append(bound::execute(self.conn, statement).await?);
                }
                Mode::Read if is_prepared => {
                    self.flush().await?;
                    self.result.append(bound::read_alone(self.conn, &statement).await?);
                }
                Mode::Current | Mode::Read | Mode::ReadingPoll => {
                    // The statements of a packet share a transaction, so the lock timeout lasts until its end.
                    if mode == Mode::Read {
                        self.push(BOUND);
                    }
                    let text = stage(self.conn, &statement).await?;
                    self.push(&text);
                }
                Mode::Own if is_bound => {
                    self.flush().await?;
                    bound::write(self.conn, statement, is_prepared).await?;
                }
                Mode::Own | Mode::Poll => {
                    self.starts_with_begin |= self.packet.is_empty();
                    self.push("BEGIN ISOLATION LEVEL READ COMMITTED");
                    self.push(match mode {
                        Mode::Poll => "SET LOCAL lock_timeout=2000",
                        _ => BOUND,
                    });
                    // Users' data is staged inside the transaction, which holds no lock and no snapshot until the
                    // next packet. That one also commits it.
                    if statement.has_data() {
                        self.is_between_packets = true;
                        self.flush().await?;
                    }
                    let text = stage(self.conn, &statement).await?;
                    self.push(&text);
                    self.push("COMMIT");
                }
            }
        }
        self.flush().await
    }

    fn push(&mut self, statement: &str) {
        if !self.packet.is_empty() {
            self.packet.push_str("; ");
        }
        self.packet.push_str(statement);
    }

    async fn flush(&mut self) -> sqlx::Result<()> {
        if self.packet.is_empty() {
            return Ok(());
        }
        let answer = query(self.conn, take(&mut self.packet)).await.complete()?;
        // The server ends the answer to each statement, whether or not it has rows.
        self.result.is_cut_short |= take(&mut self.starts_with_begin) && answer.done.len() == 1;
        self.result.changed += answer.done.iter().sum::<u64>();
        for row in answer.rows {
            self.result.add_row(row);
        }
        Ok(())
    }
}

/// Rolls back if the future is dropped between two packets. sqlx does not know of that transaction, and a connection
/// that the caller owns cannot be closed, so the caller's next writes would otherwise never commit.
impl Drop for Sender<'_> {
    fn drop(&mut self) {
        if self.is_between_packets {
            // Send the ROLLBACK through `begin`, the only call of sqlx that queues a statement behind unanswered ones.
            // That call fails on a connection that sends BEGIN with its claims, where sqlx always counts an open
            // transaction, but such a connection is closed anyway.
            let rollback = SqlStr::from_static("ROLLBACK");
            start(nesting::begin::<sqlx::Postgres>(self.conn, Some(rollback)));
        }
    }
}
