//! Keeps a rerun from repeating a wrong payload whose correction was skipped as a duplicate.

use std::collections::{BTreeSet, HashMap};

use sha2::{Digest as _, Sha256};

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::dead_letters::queries::select;
use crate::features::finished::entry::Finished;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::forget::period::CHUNK;
use crate::operating::operator::actions::outcome::{ActionError, Objection, ObjectionKind, listed};
use crate::operating::operator::actions::rerun::candidates::{Candidate, Claimants};
use crate::operating::operator::actions::rerun::plan::{Payload, PlannedMessage, Rerun};
use crate::util::finding::counted;

/// How many payloads one query reads.
const PAGE: usize = 50;

type Hash = [u8; 32];

fn hash(payload: Option<Vec<u8>>) -> Hash {
    Sha256::digest(payload.unwrap_or_default()).into()
}

/// A row of the inbox that has the id of a planned message.
struct Waiting {
    id: String,
    queue: String,
    /// `None` for a copy that waits for the rerun's handler.
    topic: Option<String>,
    payload: Hash,
}

impl Waiting {
    fn is_same_message(&self, message: &Finished) -> bool {
        let has_type = |topic: &String| message.message_type.split(", ").any(|kind| kind == topic);
        self.id == message.id && self.queue == message.source && self.topic.as_ref().is_none_or(has_type)
    }
}

impl<DB: Backend> Actions<DB> {
    /// Returns the message that is to run for each of these claims. It objects if any has different payloads, unless the operator
    /// has picked one.
    pub(super) async fn pick_payloads<'c>(
        &self,
        rerun: &Rerun,
        chosen: &[Claimants<'c>],
    ) -> Result<Vec<&'c Candidate>, ActionError> {
        let shared = chosen
            .iter()
            .filter(|claimants| claimants.duplicates().next().is_some());
        let digests = shared.flat_map(Claimants::all).map(|one| &one.message.digest);
        let hashes = self.hashes_of(digests.collect()).await?;
        let hash_of = |one: &Candidate| hashes.get(&one.message.digest);

        let mut picked = Vec::new();
        let mut contested = Vec::new();
        for claimants in chosen {
            let maker = claimants.maker;
            let duplicates = claimants.duplicates();
            let mut payloads: Vec<&Candidate> = duplicates.filter(|one| hash_of(one) != hash_of(maker)).collect();
            if !payloads.is_empty() {
                contested.push(describe(maker, &payloads));
            }
            payloads.push(maker);
            payloads.sort_by_key(|one| (one.first_at, one.call.arrival));
            let pick = match rerun.payload {
                Some(Payload::Latest) => payloads.last(),
                _ => payloads.iter().find(|one| one.is_processed()),
            };
            let pick = pick.copied().unwrap_or(maker);
            if !pick.identities().eq(maker.identities()) {
                let what = format!("`{}` has other parts than `{}`", pick.message.id, maker.message.id);
                let remedy = "rerun the first payload, or repair the data of these messages by hand";
                return Err(ObjectionKind::Conflict.because(what, remedy).into());
            }
            picked.push(pick);
        }

        match rerun.payload {
            None if !contested.is_empty() => Err(needs_choice(&contested).into()),
            Some(Payload::Latest) if contested.is_empty() && !chosen.is_empty() => {
                let what = format!(
                    "`{}` has skipped no other payload for any of these messages",
                    rerun.handler
                );
                let remedy = "wait until the corrected messages have reached the handler, and resume it if it is paused. \
                    To run the same payloads again, leave out `--payload`";
                Err(ObjectionKind::Conflict.because(what, remedy).into())
            }
            _ => Ok(picked),
        }
    }

    /// Objects if one of these messages also waits in the inbox with another payload, since either could take the claim.
    pub(super) async fn require_no_waiting_payload(
        &self,
        handler: &str,
        messages: &[PlannedMessage],
    ) -> Result<(), ActionError> {
        let sql = DB::SYNTAX;
        for messages in messages.chunks(CHUNK) {
            // The `coalesce` keeps the planner from reading all of the handler's rows.
            let query = format!(
                "SELECT message_id, queue, CASE WHEN handler = '' THEN topic END, payload FROM idem_inbox \
                 WHERE {} AND coalesce(handler, '') IN ('', {}) AND state <> 'delayed'",
                one_of("message_id", messages.iter().map(|one| sql.literal(&one.message.id))),
                sql.literal(handler)
            );
            let rows = select(&self.pool, &query, |row| {
                Ok(Waiting {
                    id: row.text(0)?,
                    queue: row.text(1)?,
                    topic: row.optional_text(2)?,
                    payload: hash(row.optional_bytes(3)?),
                })
            });
            for waiting in rows.await? {
                let same = messages.iter().filter(|one| waiting.is_same_message(&one.message));
                let kept = self.hashes_of(same.map(|one| &one.message.digest).collect()).await?;
                if !kept.is_empty() && !kept.values().any(|payload| *payload == waiting.payload) {
                    let what = "another payload of a selected message still waits in the inbox";
                    let remedy = "let the handler skip it as a duplicate first, and resume the handler if it is paused";
                    return Err(ObjectionKind::Conflict.because(what, remedy).into());
                }
            }
        }
        Ok(())
    }

    /// Returns the hashes of the payloads of those of these messages that still have one, by their digests.
    async fn hashes_of(&self, digests: BTreeSet<&String>) -> Result<HashMap<String, Hash>, Error> {
        let mut hashes = HashMap::new();
        for digests in Vec::from_iter(digests).chunks(PAGE) {
            let digests = one_of("digest", digests.iter().map(|digest| DB::SYNTAX.literal(digest)));
            let query = format!("SELECT digest, payload FROM idem_finished WHERE {digests} AND is_whole = 1");
            let rows = select(&self.pool, &query, |row| {
                Ok((row.text(0)?, hash(row.optional_bytes(1)?)))
            });
            hashes.extend(rows.await?);
        }
        Ok(hashes)
    }
}

/// Names a message, and those of its duplicates that have other ids.
fn describe(maker: &Candidate, duplicates: &[&Candidate]) -> String {
    let id = &maker.message.id;
    let others = duplicates
        .iter()
        .map(|one| &one.message.id)
        .filter(|other| *other != id);
    let others: Vec<String> = others.map(|other| format!("`{other}`")).collect();
    if others.is_empty() {
        return format!("`{id}`");
    }
    format!("`{id}` (again as {})", listed(&others))
}

fn needs_choice(contested: &[String]) -> Objection {
    let messages = counted(contested.len() as u64, "message");
    ObjectionKind::Doubtful.because(
        format!(
            "different payloads were kept for the claims of {messages}: {}",
            listed(contested)
        ),
        "compare them with `idem trace ID --json`. Then add `--payload first` for the one that was processed, or \
         `--payload latest` for the one that arrived last",
    )
}
