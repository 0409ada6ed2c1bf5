//! Seals and commits a delivery's own transaction.

use sqlx::{MySql, MySqlConnection, Row as _};

use crate::database::dialect::{Dialect as _, Unfinished};
use crate::database::mysql::anchor::Anchor;
use crate::database::mysql::answer::{Answer, ask, next_number, out_of_step};
use crate::database::mysql::settings::{FACTS, Settings, restore};
use crate::fault::{self, Fault};

/// In a cluster (Galera), another node's transaction may take this one away between two statements of a packet. The
/// server then answers OK to a COMMIT of nothing. So the claim is read back: it is there if it was committed, or if
/// another delivery of the message has done the work since. If a single row cannot tell, COMMIT is sent as a separate
/// command, because the cluster reports the loss at the beginning of a command.
pub(crate) async fn commit(conn: &mut MySqlConnection, anchor: &Anchor) -> Result<(), Unfinished> {
    let number = next_number();
    let Some(set) = &anchor.set else {
        return Err(Unfinished::Seal(out_of_step()));
    };
    let events = anchor.events.as_ref().map(|statement| format!("{statement}; "));
    // The question, the seal, and the statement that restores the session.
    let before = 3 + usize::from(events.is_some());
    let (events, seal) = (events.unwrap_or_default(), anchor.back(&anchor.seal()));
    let question = format!("SELECT CAST({number} AS UNSIGNED), {FACTS}; {events}{seal}");
    let commit = format!("COMMIT; {}; SELECT CAST({number} AS UNSIGNED)", anchor.autocommit());
    let now = if let Some(proof) = &set.proof {
        let schema = set.session.schema();
        let text = format!("{question}; {commit}, EXISTS (SELECT 1 FROM {schema}processed_messages WHERE {proof})");
        committed(send(conn, anchor, text).await?, number, before)?
    } else {
        let sealed = send(conn, anchor, question).await?.whole(number, before);
        let now = sealed.and_then(|sealed| Settings::new(sealed.first(number)?));
        let now = now.map_err(Unfinished::Seal)?;
        let committed = ask(conn, commit).await.whole(number, 3);
        committed.map_err(Unfinished::Commit)?;
        now
    };
    // It is committed, whatever becomes of the connection, but the connection must not claim in another database.
    if restore(conn, &set.session, &now).await.is_err() {
        MySql::disconnect(conn).await;
    }
    Ok(())
}

/// Sends the packet with the seal, and fails if its events were refused.
async fn send(conn: &mut MySqlConnection, anchor: &Anchor, text: String) -> Result<Answer, Unfinished> {
    let mut answer = ask(conn, text).await;
    let is_at_events = anchor.events.is_some() && answer.done.len() == 1;
    let is_refusal = |error: &mut sqlx::Error| is_at_events && error.as_database_error().is_some();
    let Some(error) = answer.error.take_if(is_refusal) else {
        return Ok(answer);
    };
    // The fence refuses them if the body has lost the transaction, and that is the error to report.
    if !matches!(fault::of(&error), Fault::Conflict | Fault::Disconnected) {
        Box::pin(anchor.prove(conn)).await.map_err(Unfinished::Seal)?;
    }
    Err(Unfinished::Events(error))
}

/// The result of a packet with this many statements before its COMMIT: the session before it.
fn committed(answer: Answer, number: u64, before: usize) -> Result<Settings, Unfinished> {
    let unknown = |_| Unfinished::Unknown(out_of_step());
    let session = answer.first(number).and_then(Settings::new);
    let proof = answer.rows.get(1).filter(|row| row.try_get(0).ok() == Some(number));
    let is_there = proof.map(|row| row.try_get::<i64, _>(1).ok() == Some(1));
    if let Some(error) = answer.error {
        return Err(match answer.done.len() {
            done if done < before => Unfinished::Seal(error),
            done if done == before => Unfinished::Commit(error),
            _ => Unfinished::Unknown(error),
        });
    }
    match is_there {
        Some(true) => session.map_err(unknown),
        Some(false) => Err(Unfinished::Lost),
        None => Err(Unfinished::Unknown(out_of_step())),
    }
}
