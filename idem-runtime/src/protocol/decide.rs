//! Decides whether a message is new: the order of the claiming statements, and the meaning of their results.
//!
//! Claims are stored in two tables: the *plain table*, `processed_messages`, and on PostgreSQL the *table by days*,
//! which has a partition for each day. Every delivery claims in the plain table first and in the order of the keys, so
//! that no two deliveries deadlock.

mod batch;
mod days;

use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::claims::{ClaimKey, ClaimOptions, InsertOutcome, Row, StoredClaim};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::letter::LetterError;
use crate::error::missing_day::MissingDay;
use crate::message::fingerprint::Digest;
use crate::message::key::EncodedKey;
use crate::message::time::Time as _;
use crate::message::tombstone::Tombstone;
use crate::message::value::InvalidValue;
use crate::message::version::ClaimedVersion;
use crate::protocol::decide::days::{no_day, no_days, why_no_day};
use crate::protocol::request::{MOST_CLAIMS, MessageRequest, Request};
use crate::util::codes::{self, ErrorClass};

/// The result of a claim.
#[derive(Debug)]
pub(crate) enum Decision {
    Fresh,
    /// For a batch, whether each message is fresh.
    FreshOf(Vec<bool>),
    Duplicate(Earlier),
    Stale,
}

/// What is known about the earlier delivery.
#[derive(Debug, Default)]
pub(crate) struct Earlier {
    /// The stored value, if it was asked for.
    pub(crate) value: Option<String>,
    /// Whether the message's own key is new, but another message already claimed its business key. The new claim is
    /// committed, so that redeliveries of this message are recognised even after the business key was pruned.
    pub(crate) is_kept: bool,
    /// Whether the message is a duplicate, but came with a business key that had no claim. The claim that was just
    /// inserted for that business key must not be committed, because the handler does not run.
    pub(crate) has_new_action: bool,
}

impl Decision {
    /// Whether there is a body to run.
    pub(crate) fn is_fresh(&self) -> bool {
        match self {
            Decision::Fresh => true,
            Decision::FreshOf(messages) => messages.contains(&true),
            Decision::Duplicate(_) | Decision::Stale => false,
        }
    }

    /// Whether the transaction has to be committed although the handler does not run: the message is a duplicate by its
    /// business key, and the new claim of its own key is kept.
    pub(crate) fn is_kept(&self) -> bool {
        matches!(self, Decision::Duplicate(Earlier { is_kept: true, .. }))
    }
}

/// Inserts the request's claims in the open transaction, and decides whether the body has to run.
pub(crate) fn decide<DB: Backend>(
    conn: &mut DB::Connection,
    tx_state: &mut DB::TxState,
    request: Request<'_>,
    options: ClaimOptions<'_>,
) -> impl Future<Output = Result<Decision, Error>> {
    #[inline(never)]
    async move {
        let mut claimer = Claimer::<DB> {
            conn,
            tx_state,
            options,
        };
        match request {
            Request::Message(message) => match (message.version, &message.key) {
                (Some(version), Some(key)) => claimer.decide_version(key.as_str(), version).await,
                _ => claimer.decide_message(message).await,
            },
            Request::Batch(batch) => claimer.decide_batch(batch).await.map(Decision::FreshOf),
        }
    }
}

/// What every claiming statement of a delivery needs.
struct Claimer<'a, DB: Backend> {
    conn: &'a mut DB::Connection,
    tx_state: &'a mut DB::TxState,
    options: ClaimOptions<'a>,
}

impl<DB: Backend> Claimer<'_, DB> {
    /// Claims a message without a version, under its own key and its business key. Returns `Fresh` only if all of its
    /// claims are new, and otherwise `Duplicate`, with what is known about the earlier delivery.
    async fn decide_message(&mut self, message: &MessageRequest<'_>) -> Result<Decision, Error> {
        let claims = message.places();
        let fingerprint = message.fingerprint.as_ref();
        let (plain, by_day) = claims.split_at(claims.partition_point(|claim| claim.day.is_none()));
        let rows = |claims: &[_]| claims.iter().map(|&claim| row(claim, fingerprint)).collect();
        // Insert the claims of the plain table first, and then those of the table that is partitioned by day. All
        // deliveries use this order, so that they cannot deadlock.
        let mut are_new = [false; MOST_CLAIMS];
        let are_new = &mut are_new[..claims.len()];
        match (plain, fingerprint) {
            ([], _) => {}
            // A single claim without a fingerprint has a cheaper statement.
            ([claim], None) => {
                let is_new = DB::insert(self.conn, self.options, self.tx_state, claim.key).await;
                are_new[0] = is_new.map_err(Error::at_claim)?;
            }
            (plain, _) => {
                let rows: Vec<_> = rows(plain);
                copy(&self.insert(&rows).await?, are_new);
            }
        }

        // A message has at most one claim by day.
        if let [claim] = by_day {
            let mut claimed = plain.iter().zip(&*are_new);
            let is_known = claimed.any(|(known, is_new)| known.key == claim.key && !is_new);
            let rows: Vec<_> = rows(by_day);
            match self.insert(&rows).await {
                Ok(is_new) => copy(&is_new, &mut are_new[plain.len()..]),
                // The message's day has no partition. Ignore that if the plain table already had the message's claim,
                // because the message is then known to be a duplicate.
                Err(Error::Expired { .. } | Error::TooFarAhead { .. } | Error::NoDay { .. }) if is_known => {}
                Err(error) => return Err(error),
            }
        }
        if !are_new.contains(&false) {
            return Ok(Decision::Fresh);
        }

        // The message is a duplicate. Find out which of its keys were known, and what was stored under them.
        let is_new = |key: Option<&EncodedKey>| {
            let mut new = claims.iter().zip(&*are_new).filter(|(_, is_new)| **is_new);
            key.is_some_and(|key| new.any(|(claim, _)| claim.key == key.as_str()))
        };
        let mut earlier = Earlier {
            value: None,
            is_kept: is_new(message.key.as_ref()),
            has_new_action: is_new(message.business_key.as_ref()),
        };

        // `is_kept` means that the message's own key is new, so only its business key can have made it a duplicate.
        let is_business_duplicate = earlier.is_kept && message.business_key.is_some();
        if fingerprint.is_some() || message.replays || message.has_letters || is_business_duplicate {
            // Read the stored claims. The result may include claims that this delivery has just inserted, which does no
            // harm: their fingerprints match, and they have no stored value yet.
            let mut stored = self.read(plain).await?;
            let given_up = stored.iter().filter(|claim| !tombstones(claim).is_empty());
            // Fail if the message is new, but another message with the same business key became a dead letter. Nobody
            // has done the work for that business key, so this message must not be acknowledged as a duplicate.
            if is_business_duplicate && given_up.map(|claim| claim.key.as_str()).eq([message.identity().key]) {
                return Err(LetterError::ActionGivenUp.into());
            }
            stored.extend(self.read(by_day).await?);
            earlier.value = earlier_value(message, stored)?;
        }
        Ok(Decision::Duplicate(earlier))
    }

    /// Advances the key's stored version if this version may follow it. Otherwise reads the row to find out why not.
    async fn decide_version(&mut self, key: &str, version: ClaimedVersion) -> Result<Decision, Error> {
        let applied = DB::advance(self.conn, self.options, self.tx_state, key, version).await;
        if applied.map_err(Error::at_claim)? {
            return Ok(Decision::Fresh);
        }
        let stored = self.read(&[ClaimKey { day: None, key }]).await?;
        let tombstones = stored.first().map_or_default(tombstones);
        let stored = stored.first().and_then(|claim| claim.version);
        match stored {
            Some(stored) if stored == version.number => Ok(Decision::Duplicate(Earlier::default())),
            // Under `gapless`, no version can be skipped. So a version below the stored one was already applied, and is
            // a duplicate rather than stale.
            Some(stored) if stored > version.number && version.gapless_from.is_some() => {
                Ok(Decision::Duplicate(Earlier::default()))
            }
            Some(stored) if stored > version.number => Ok(Decision::Stale),
            applied => Err(refusal(version.number, applied, &tombstones)),
        }
    }

    /// Claims in one of the tables, and returns whether each claim is new.
    async fn insert(&mut self, rows: &[Row<'_>]) -> Result<Vec<bool>, Error> {
        let day = rows.first().and_then(|row| row.place.day);
        if day.is_some() && !DB::HAS_DAYS {
            return Err(Error::at_claim(no_days()));
        }
        match DB::insert_many(self.conn, self.options, self.tx_state, rows).await {
            Ok(InsertOutcome::New(are_new)) => Ok(are_new),
            Ok(InsertOutcome::NoDay(missing)) => Err(why_no_day(missing, SystemTime::now().day().ok())),
            Err(error) => Err(match (codes::classify(&error), day) {
                // The day's partition was dropped after the statement had checked that it exists.
                (ErrorClass::NoDay, Some(day)) => no_day(day, MissingDay::NotMade),
                _ => Error::at_claim(error),
            }),
        }
    }

    /// Reads the claims with these keys, which are all in one table.
    async fn read(&mut self, claims: &[ClaimKey<'_>]) -> Result<Vec<StoredClaim>, Error> {
        if claims.is_empty() {
            return Ok(Vec::new());
        }
        DB::read(self.conn, self.options, claims).await.map_err(Error::at_claim)
    }
}

fn copy(from: &[bool], to: &mut [bool]) {
    to.iter_mut().zip(from).for_each(|(to, from)| *to = *from);
}

/// Checks a duplicate against its stored claims. Fails if its content differs from the earlier message's, or if that
/// message was given up. Otherwise returns the stored value, if the handler has `replay`.
pub(crate) fn earlier_value(
    message: &MessageRequest<'_>,
    mut stored: Vec<StoredClaim>,
) -> Result<Option<String>, Error> {
    // If the claim of the message's own key holds a stored value, or says that the message was dead-lettered, use only
    // that claim. The claim of the business key may have been made by another message, with other content.
    let own = message.key.as_ref().map(EncodedKey::as_str);
    let is_own = |claim: &StoredClaim| own == Some(claim.key.as_str());
    if stored.iter().any(|claim| is_own(claim) && claim.result.is_some()) {
        stored.retain(is_own);
    }

    // If the request has its own comparison, and that can judge the stored value, it decides whether the content is the
    // same. Otherwise compare the fingerprints.
    for claim in &stored {
        let by_value = || message.comparison?.is_same(claim.result.as_deref()?);
        match by_value() {
            Some(true) => {}
            Some(false) => return Err(Error::Mismatch),
            None => compare(claim, message.fingerprint.as_ref())?,
        }
    }

    // A tombstone marks a message that was dead-lettered or discarded.
    if let Some(tombstone) = stored.iter().flat_map(tombstones).next() {
        return Err(Error::given_up(tombstone));
    }
    if !message.replays {
        return Ok(None);
    }

    let json = stored.into_iter().find_map(|claim| claim.result);
    let value = json
        .map(String::from_utf8)
        .transpose()
        .map_err(|error| InvalidValue::Decode {
            type_name: "text",
            reason: error.to_string(),
        });
    Ok(value?)
}

/// Builds the error for a version that is newer than the applied one, but may not follow it.
fn refusal(version: i64, applied: Option<i64>, tombstones: &[Tombstone]) -> Error {
    if let Some(own) = tombstones.iter().find(|own| own.version == Some(version)) {
        return Error::given_up(*own);
    }
    let cause = if tombstones.iter().any(|earlier| earlier.holds_up(applied, version)) {
        Cause::behind_letter()
    } else {
        Cause::out_of_order()
    };
    Error::OutOfTurn {
        version,
        applied,
        cause,
    }
}

pub(crate) fn tombstones(claim: &StoredClaim) -> Vec<Tombstone> {
    Tombstone::all(claim.result.as_deref().unwrap_or_default())
}

/// Whether the version was refused although its predecessor is applied. That happens if the predecessor commits between
/// the claim and the following read, because each statement sees what was committed when it began.
pub(crate) fn is_overtaken(error: &Error) -> bool {
    matches!(error, Error::OutOfTurn { version, applied: Some(applied), .. }
        if applied.checked_add(1) == Some(*version))
}

fn row<'a>(claim: ClaimKey<'a>, fingerprint: Option<&'a Digest>) -> Row<'a> {
    Row {
        place: claim,
        fingerprint: fingerprint.map(|digest| &digest.bytes),
    }
}

/// Fails if the stored fingerprint differs from this one. A claim without a fingerprint, made before the handler had
/// one, matches any content.
fn compare(claim: &StoredClaim, fingerprint: Option<&Digest>) -> Result<(), Error> {
    match (&claim.fingerprint, fingerprint) {
        (Some(stored), Some(fingerprint)) => Error::unless_same(fingerprint.compare(stored)),
        _ => Ok(()),
    }
}
