//! The statements that retry, discard and resend one page of events.

use std::collections::HashSet;

use crate::backend::Backend;
use crate::backend::events::CONTENT;
use crate::backend::query::Row;
use crate::backend::syntax::{Syntax, one_of};
use crate::features::outbox::entry::State;
use crate::features::outbox::filter::Filter;
use crate::features::outbox::outgoing::Outgoing;

/// An event without its payload and its headers.
pub(crate) struct Brief {
    pub(crate) position: i64,
    pub(crate) state: State,
    pub(crate) id: String,
    pub(crate) topic: String,
    key_hash: i64,
}

impl Brief {
    /// Selects at most `limit` events, by position.
    pub(crate) fn select(sql: &Syntax, filter: &Filter, limit: usize) -> String {
        let state = match filter.state {
            Some(State::Sent) => "'sent'",
            _ => State::OF_ROW,
        };
        format!(
            "SELECT o.position, {state}, o.id, {}, o.key_hash {} ORDER BY o.position LIMIT {limit}",
            Outgoing::TOPIC,
            filter.clauses(sql)
        )
    }

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            position: row.number(0)?,
            state: State::named(&row.text(1)?),
            id: row.text(2)?,
            topic: row.text(3)?,
            key_hash: row.number(4)?,
        })
    }

    /// Returns the id and the topic, which identify an event even if it was sent several times.
    pub(crate) fn identity(&self) -> (String, String) {
        (self.id.clone(), self.topic.clone())
    }
}

/// Returns an UPDATE that makes events due now and resets their attempts. `page` is a condition on `position`.
pub(crate) fn retry(sql: &Syntax, page: &str) -> String {
    let now = sql.now;
    format!("UPDATE idem_outbox_blocks SET due_at = {now}, retried_at = {now}, attempts = 0 WHERE {page}")
}

/// Returns statements that delete events from the outbox or, if `are_sent`, from the table of sent events. `page` is a
/// condition on `position`.
pub(crate) fn discard<DB: Backend>(page: &str, are_sent: bool) -> String {
    let delete = DB::OUTBOX.delete;
    if are_sent {
        return delete("idem_outbox_sent", page);
    }
    // An event that failed has a row in `idem_outbox_blocks`, which holds up the later events of its key. Make that row
    // due instead of deleting it. The key's relay then deletes it, and so knows to go back and read the events that
    // waited behind it.
    let now = DB::SYNTAX.now;
    format!(
        "{}; UPDATE idem_outbox_blocks SET due_at = {now} WHERE {page}",
        delete("outbox", page)
    )
}

/// Puts sent events into the outbox again, and returns the positions of those that it has put there.
///
/// `copies` are rows of `idem_outbox_sent`, which gets a new row each time an event is sent. An event is resent once
/// however many rows it has, and not at all if it waits in the outbox, or has been sent again after the position
/// `newest`.
pub(crate) async fn resend<DB: Backend>(
    conn: &mut DB::Connection,
    copies: &[Brief],
    newest: i64,
) -> sqlx::Result<Vec<i64>> {
    let sql = DB::SYNTAX;
    let positions = one_of("position", copies.iter().map(|copy| copy.position));
    DB::query(conn, (DB::OUTBOX.lock_sent)(&positions)).await?;
    let ids = one_of("o.id", copies.iter().map(|copy| sql.literal(&copy.id)));
    let hashes = one_of("o.key_hash", copies.iter().map(|copy| copy.key_hash));

    // Find the events that need no resending, because they are in the outbox or were sent again. One statement reads
    // both tables, so it cannot miss an event that a relay is moving between them.
    let select = format!(
        "SELECT o.id, {topic} FROM outbox o WHERE {hashes} AND {ids} \
         UNION ALL SELECT o.id, {topic} FROM idem_outbox_sent o WHERE o.position > {newest} AND {ids}",
        topic = Outgoing::TOPIC
    );
    let mut known = HashSet::new();
    for row in DB::query(conn, select).await?.rows {
        known.insert((row.text(0)?, row.text(1)?));
    }

    let wanted = copies.iter().filter(|copy| known.insert(copy.identity()));
    let wanted: Vec<i64> = wanted.map(|copy| copy.position).collect();
    let insert = format!(
        "INSERT INTO outbox ({CONTENT}) SELECT {}, id, aggregatetype, aggregateid, type, payload, headers, {} \
         FROM idem_outbox_sent o WHERE {} ORDER BY position",
        (DB::OUTBOX.resent_key_hash)(),
        sql.now,
        one_of("position", &wanted),
    );
    DB::query(conn, insert).await?;
    Ok(wanted)
}
