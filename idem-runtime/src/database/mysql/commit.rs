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
    let first = anchor.before_seal.as_ref().map(|statement| format!("{statement}; "));
    // The question, the seal, and the statement that restores the session.
    let before = 3 + usize::from(first.is_some());
    let (first, seal) = (first.unwrap_or_default(), anchor.back(&anchor.seal()));
    let question = format!("SELECT CAST({number} AS UNSIGNED), {FACTS}; {first}{seal}");
    let commit = format!("COMMIT; {}; SELECT CAST({number} AS UNSIGNED)", anchor.autocommit());
    let now = if let Some(proof) = &set.proof {
        let schema = set.session.schema();
        let text = format!("{question}; {commit}, EXISTS (SELECT 1 FROM {schema}processed_messages WHERE {proof})");
        let answer = ask(conn, text).await;
        committed(blame(conn, anchor, answer).await, number, before)?
    } else {
        let sealed = ask(conn, question).await;
        let sealed = blame(conn, anchor, sealed).await.whole(number, before);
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

/// The fence refuses the statement in front of the seal if the body has lost the transaction, and then the seal's error
/// is the one to report.
async fn blame(conn: &mut MySqlConnection, anchor: &Anchor, mut answer: Answer) -> Answer {
    if let Some(error @ sqlx::Error::Database(_)) = &answer.error
        && anchor.before_seal.is_some()
        && answer.done.len() == 1
        && !matches!(fault::of(error), Fault::Conflict | Fault::Disconnected)
        && let Err(lost) = Box::pin(anchor.prove(conn)).await
    {
        answer.error = Some(lost);
    }
    answer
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
