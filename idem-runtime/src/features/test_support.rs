//! What `idem-consume` needs to test a service: what is left to do in the tables, and a way to let time pass there.
#![allow(clippy::missing_errors_doc, reason = "each function fails if the database does")]

use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::inbox::lists::first_id_of_any;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::{autonomous, stores};

/// What a service still has to do.
#[derive(Debug, Default)]
pub struct Agenda {
    /// Whether any work is due or under way.
    pub is_busy: bool,
    /// The time until the first delayed message or event is due.
    pub next_delayed: Option<Duration>,
    /// The time until the first retry is due.
    pub next_retry: Option<Duration>,
}

/// Finds the pending work among the marked dead letters, in these queues of the inbox and, if `reads_outbox`, in the
/// outbox. It uses a single statement, which cannot miss work that moves, because work is added to one table before it
/// leaves another.
pub async fn agenda<DB: Backend>(pool: &Pool<DB>, queues: &[String], reads_outbox: bool) -> Result<Agenda, Error> {
    let sql = DB::SYNTAX;
    let now = DB::SYNTAX.now;

    // Each of these queries returns one row for each piece of pending work: the milliseconds until it is due, and 1 if
    // it is a retry.
    let mut selects = vec!["SELECT 0, 0 FROM idem_dead_letters WHERE state = 'replay'".to_owned()];
    if !queues.is_empty() {
        // Select the inbox's messages, except those that wait for another message: for an earlier one with the same
        // ordering key, which may be a copy, or for one whose outage paused their handler.
        let first_id = first_id_of_any::<DB>();
        selects.push(format!(
            "SELECT CASE WHEN leased_by = 0 THEN coalesce(due_at - {now}, 0) ELSE 0 END, \
               CASE WHEN state = 'delayed' THEN 0 ELSE 1 END FROM idem_inbox AS l WHERE {} \
             AND (id = {first_id} OR list = 'delayed' AND held_at IS NULL AND due_at > {now} OR awaited_row IS NOT NULL) \
             AND NOT EXISTS (SELECT 1 FROM idem_inbox AS c WHERE c.id = l.awaited_row) \
             AND (state <> 'outage' OR leased_by <> 0 OR due_at > {now} OR NOT EXISTS (SELECT 1 FROM idem_inbox AS p \
               WHERE p.queue = l.queue AND p.handler = l.handler AND p.id <> l.id AND p.state = 'outage' \
                 AND p.leased_by = 0 AND p.due_at > {now}))",
            one_of("queue", queues.iter().map(|queue| sql.literal(queue)))
        ));
    }

    if reads_outbox {
        // Select the outbox's events, except those that are dead-lettered or wait behind a failed event of their key.
        selects.push(format!(
            "SELECT coalesce(b.due_at, o.not_before, 0) - {now}, CASE WHEN b.error IS NULL THEN 0 ELSE 1 END \
             FROM outbox o LEFT JOIN idem_outbox_blocks b ON b.position = o.position \
             WHERE b.due_at IS NOT NULL OR b.position IS NULL AND (o.not_before IS NOT NULL \
               OR NOT EXISTS (SELECT 1 FROM idem_outbox_blocks h WHERE h.holds = o.key_hash))"
        ));
    }

    let mut agenda = Agenda::default();
    for row in autonomous::run_on(pool, &selects.join(" UNION ALL ")).await?.rows {
        let due = span(row.number(0).map_err(Error::at_inbox)?);
        let is_retry = row.number(1).map_err(Error::at_inbox)? == 1;
        let next = if is_retry {
            &mut agenda.next_retry
        } else {
            &mut agenda.next_delayed
        };
        *next = Some(next.map_or(due, |next| next.min(due)));
        agenda.is_busy |= due.is_zero();
    }
    Ok(agenda)
}

/// Declares that this store belongs to a test, so it may derive the same keys and ids as the stores of other tests.
pub async fn exempt<DB: Backend>(pool: &Pool<DB>) -> Result<(), Error> {
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let exempted = guard.run(|conn| stores::exempt::<DB>(conn)).await;
    exempted.map_err(Error::database(Step::Doctor))
}

/// Simulates the passing of `time`, by moving the times of waiting messages, events, attempts and effects into the
/// past. No loop may be running.
#[cfg(feature = "testing")]
pub async fn advance<DB: Backend>(pool: &Pool<DB>, time: Duration) -> Result<(), Error> {
    const TIMES: [(&str, &[&str]); 5] = [
        (
            "idem_inbox",
            &["due_at", "sent_at", "waits_from", "not_before", "held_at"],
        ),
        ("outbox", &["not_before"]),
        ("idem_outbox_blocks", &["due_at"]),
        ("idem_attempts", &["first_at", "last_at"]),
        ("idem_effects", &["first_at", "seen_at", "ends_at"]),
    ];
    let milliseconds = time.as_nanos().div_ceil(1_000_000);
    let updates = TIMES.map(|(table, columns)| {
        // A time stops at 1970.
        let moved = columns
            .iter()
            .map(|name| format!("{name} = CASE WHEN {name} < {milliseconds} THEN 0 ELSE {name} - {milliseconds} END"));
        format!("UPDATE {table} SET {}", moved.collect::<Vec<_>>().join(", "))
    });
    autonomous::run_on(pool, &updates.join("; ")).await.map(drop)
}

/// Makes a message due that waits in the inbox after a failure of this handler.
#[cfg(feature = "testing")]
pub async fn retry_now<DB: Backend>(pool: &Pool<DB>, handler: &str, id: &str) -> Result<(), Error> {
    let sql = DB::SYNTAX;
    let update = format!(
        "UPDATE idem_inbox SET due_at = {} WHERE message_id = {} AND handler IN ({}, {}) AND leased_by = 0 AND due_at IS NOT NULL",
        sql.now,
        sql.literal(id),
        sql.literal(handler),
        sql.literal(""),
    );
    autonomous::run_on(pool, &update).await.map(drop)
}

/// An event with this id, as a publisher would get it.
#[cfg(feature = "testing")]
pub fn outgoing(id: &str, event: crate::event::draft::Event) -> Result<crate::features::outbox::Outgoing, Error> {
    Ok(crate::features::outbox::Outgoing::from_row(event.0?.into_row(&id)?))
}
