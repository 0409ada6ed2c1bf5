//! Finds the messages that an erasure leaves, although they may have copies of the erased data.

use std::collections::BTreeSet;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::backend::tables::{INBOX_TABLE, SENT};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, from_key};
use crate::operating::operator::actions::erase::bound::select;
use crate::operating::operator::actions::erase::headers::has_json_header_among;
use crate::operating::operator::actions::erase::kept::{BATCH, is_caused_by};
use crate::operating::operator::actions::erase::places::{EVENT_ID, Search};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// Returns the ids of the messages and events that were caused by an erased one, and are not erased themselves.
pub(super) async fn find<DB: Backend>(pool: &Pool<DB>, search: &Search) -> Result<Vec<String>, Error> {
    let sql = DB::SYNTAX;
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let has_finished = autonomous::exists(&mut guard, &FINISHED_TABLE).await?;
    let has_inbox = autonomous::exists(&mut guard, &INBOX_TABLE).await?;
    let has_outbox = autonomous::exists(&mut guard, &SENT).await?;
    drop(guard);

    let mut erased = search.ids.clone();
    for query in search.sent_events() {
        erased.extend(select(pool, &query, |row| row.text(0)).await?);
    }

    let causes: Vec<String> = erased.union(&search.causes).cloned().collect();
    let mut left = BTreeSet::new();
    for causes in causes.chunks(BATCH) {
        let is_caused = is_caused_by(sql, causes);
        let mut queries = Vec::new();
        if has_finished {
            queries.push(format!(
                "SELECT message_id FROM idem_finished WHERE is_whole = 1 AND {is_caused}"
            ));
        }
        if has_inbox {
            queries.push(format!("SELECT message_id FROM idem_inbox WHERE {is_caused}"));
        }
        if has_outbox {
            let is_caused = has_json_header_among(sql, CAUSATION_ID, causes.iter().map(|cause| from_key(cause)));
            for table in ["outbox", SENT.name] {
                queries.push(format!("SELECT {EVENT_ID} FROM {table} WHERE {is_caused}"));
            }
        }
        for query in queries {
            left.extend(select(pool, &query, |row| row.text(0)).await?);
        }
    }
    Ok(left.difference(&erased).cloned().collect())
}
