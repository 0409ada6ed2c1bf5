//! Decides which messages of a batch are new.

use std::collections::{HashMap, HashSet};

use crate::backend::Backend;
use crate::backend::claims::{ClaimKey, Row};
use crate::error::Error;
use crate::message::fingerprint::Digest;
use crate::protocol::decide::{Claimer, compare, row, tombstones};
use crate::protocol::request::{BatchEntry, BatchRequest};

impl<DB: Backend> Claimer<'_, DB> {
    /// Returns whether each message is fresh. Of several messages with one key, only the first can be.
    pub(super) async fn decide_batch(&mut self, request: &BatchRequest<'_>) -> Result<Vec<bool>, Error> {
        let all = &request.messages;
        let mut firsts: HashMap<&str, usize> = HashMap::with_capacity(all.len());
        for (index, message) in all.iter().enumerate() {
            let first = *firsts.entry(message.key.as_str()).or_insert(index);
            let content = |message: &BatchEntry| message.fingerprint.map(|digest| digest.bytes);
            if content(&all[first]) != content(message) {
                return Err(Error::Mismatch);
            }
        }
        let mut messages: Vec<(&str, usize)> = firsts.into_iter().collect();
        messages.sort_unstable();
        let known = self.claim_batch(request, &messages).await?;
        let mut fresh = vec![false; all.len()];
        for (key, index) in messages {
            fresh[index] = !known.contains(key);
        }
        Ok(fresh)
    }

    /// Claims the messages at these indexes, and returns the keys that were already claimed in either table.
    async fn claim_batch<'m>(
        &mut self,
        request: &'m BatchRequest<'_>,
        distinct: &[(&str, usize)],
    ) -> Result<HashSet<&'m str>, Error> {
        let mut plain: Vec<Row<'m>> = Vec::new();
        let mut by_day: Vec<Row<'m>> = Vec::new();
        let mut fingerprints = HashMap::new();
        for (_, index) in distinct {
            let message = &request.messages[*index];
            let key = message.key.as_str();
            let fingerprint = message.fingerprint.as_ref();
            if let Some(fingerprint) = fingerprint {
                fingerprints.insert(key, fingerprint);
            }

            // A message with a day is claimed in the table that is partitioned by day. While its handler is moving
            // there (`from_plain`), it is claimed in the plain table too, which may have its earlier claim.
            if message.day.is_none() || request.from_plain {
                plain.push(row(ClaimKey { day: None, key }, fingerprint));
            }
            if message.day.is_some() {
                let day = message.day;
                by_day.push(row(ClaimKey { day, key }, fingerprint));
            }
        }

        let mut known = HashSet::new();
        self.claim_in(&plain, request.has_letters, &fingerprints, &mut known)
            .await?;
        // Leave out the messages that the plain table already had. They are duplicates, and claiming them by day would
        // fail if their day's partition has been dropped.
        by_day.retain(|row| !known.contains(row.place.key));
        self.claim_in(&by_day, false, &fingerprints, &mut known).await?;
        Ok(known)
    }

    /// Inserts claims into one of the tables, and adds the keys that were already there to `known`. Fails if one of
    /// those has another fingerprint or, if the handler stores dead letters (`has_letters`), belongs to one.
    async fn claim_in<'m>(
        &mut self,
        rows: &[Row<'m>],
        has_letters: bool,
        fingerprints: &HashMap<&str, &Digest>,
        known: &mut HashSet<&'m str>,
    ) -> Result<(), Error> {
        if rows.is_empty() {
            return Ok(());
        }
        let are_new = self.insert(rows).await?;
        let claims = rows.iter().map(|row| row.place).zip(are_new);
        let existing: Vec<ClaimKey<'m>> = claims.filter(|(_, is_new)| !*is_new).map(|(claim, _)| claim).collect();

        // Read an existing claim only if there is something to check in it.
        let needs_check = |claim: &&ClaimKey<'m>| has_letters || fingerprints.contains_key(claim.key);
        let to_check: Vec<ClaimKey<'m>> = existing.iter().filter(needs_check).copied().collect();
        for claim in &self.read(&to_check).await? {
            compare(claim, fingerprints.get(claim.key.as_str()).copied())?;

            // A tombstone marks a message that was dead-lettered or discarded. It has to be delivered by itself.
            if has_letters && !tombstones(claim).is_empty() {
                return Err(BatchRequest::NEEDS_SPLIT);
            }
        }
        known.extend(existing.iter().map(|claim| claim.key));
        Ok(())
    }
}
