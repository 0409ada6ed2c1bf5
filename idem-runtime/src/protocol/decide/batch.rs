use std::collections::{HashMap, HashSet};

use crate::database::dialect::Dialect;
use crate::database::rows::{Call, Place, Row};
use crate::error::Error;
use crate::message::fingerprint::Digest;
use crate::protocol::decide::tables::{compare, insert, read, row};
use crate::protocol::request::{BatchEntry, BatchRequest};

/// Whether each message is fresh. All are claimed in the order of their keys, so two batches never deadlock.
pub(crate) async fn fresh<DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    call: Call<'_>,
    request: &BatchRequest<'_>,
) -> Result<Vec<bool>, Error> {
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
    let distinct: Vec<&BatchEntry> = messages.iter().map(|(_, index)| &all[*index]).collect();
    let known = claim::<DB>(conn, anchor, call, request, &distinct).await?;
    let mut fresh = vec![false; all.len()];
    for (key, index) in messages {
        fresh[index] = !known.contains(key);
    }
    Ok(fresh)
}

/// The keys that were already claimed, in either table.
async fn claim<'m, DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    call: Call<'_>,
    request: &BatchRequest<'_>,
    messages: &[&'m BatchEntry],
) -> Result<HashSet<&'m str>, Error> {
    let (mut plain, mut by_day): (Vec<Row<'m>>, Vec<Row<'m>>) = (Vec::new(), Vec::new());
    let mut fingerprints = HashMap::new();
    for message in messages {
        let (key, fingerprint) = (message.key.as_str(), message.fingerprint.as_ref());
        if let Some(fingerprint) = fingerprint {
            fingerprints.insert(key, fingerprint);
        }
        if message.day.is_none() || request.from_plain {
            plain.push(row(Place { day: None, key }, fingerprint));
        }
        if message.day.is_some() {
            let day = message.day;
            by_day.push(row(Place { day, key }, fingerprint));
        }
    }
    let mut known = HashSet::new();
    claim_in::<DB>(conn, anchor, call, &plain, &fingerprints, &mut known).await?;
    // A message in the plain table is a duplicate, even if its day is no longer kept.
    by_day.retain(|row| !known.contains(row.place.key));
    claim_in::<DB>(conn, anchor, call, &by_day, &fingerprints, &mut known).await?;
    Ok(known)
}

/// Claims in one of the tables, and collects the keys that were already there.
async fn claim_in<'m, DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    call: Call<'_>,
    rows: &[Row<'m>],
    fingerprints: &HashMap<&str, &Digest>,
    known: &mut HashSet<&'m str>,
) -> Result<(), Error> {
    if rows.is_empty() {
        return Ok(());
    }
    let are_new = insert::<DB>(conn, anchor, call, rows).await?;
    let places = rows.iter().map(|row| row.place).zip(are_new);
    let old: Vec<Place<'m>> = places
        .filter_map(|(place, is_new)| (!is_new).then_some(place))
        .collect();
    let with_fingerprint = |place: &&Place<'m>| fingerprints.contains_key(place.key);
    let asked: Vec<Place<'m>> = old.iter().filter(with_fingerprint).copied().collect();
    for claim in &read::<DB>(conn, call, &asked).await? {
        compare(claim, fingerprints.get(claim.key.as_str()).copied())?;
    }
    known.extend(old.iter().map(|place| place.key));
    Ok(())
}
