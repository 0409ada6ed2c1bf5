//! Decides whether a message is new: the order of the claiming statements, and the meaning of their answers.

pub(crate) mod batch;
pub(crate) mod tables;

use crate::database::dialect::Dialect;
use crate::database::rows::{Call, Stored};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::letter::LetterError;
use crate::message::key::EncodedKey;
use crate::message::tombstone::Tombstone;
use crate::message::value::InvalidValue;
use crate::message::version::ClaimedVersion;
use crate::protocol::decide::tables::{compare, insert, read, row};
use crate::protocol::request::{MessageRequest, Request};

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
    /// Whether the action was claimed by another message, so this message's own key is new. That key is kept: the
    /// action is done for this message too, and its redeliveries are recognised even after the business key was pruned.
    pub(crate) is_kept: bool,
    /// Whether the business key is new although the message is not. That claim must not be committed.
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

    /// Whether the transaction has something to commit although there is no body to run.
    pub(crate) fn is_kept(&self) -> bool {
        matches!(self, Decision::Duplicate(Earlier { is_kept: true, .. }))
    }
}

pub(crate) async fn decide<DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    request: Request<'_>,
    call: Call<'_>,
) -> Result<Decision, Error> {
    match request {
        Request::Message(message) => match (message.version, &message.key) {
            (Some(version), Some(key)) => of_version::<DB>(conn, anchor, call, key.as_str(), version).await,
            _ => of_message::<DB>(conn, anchor, call, message).await,
        },
        Request::Batch(batch) => batch::fresh::<DB>(conn, anchor, call, batch)
            .await
            .map(Decision::FreshOf),
    }
}

async fn of_message<DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    call: Call<'_>,
    message: &MessageRequest<'_>,
) -> Result<Decision, Error> {
    let places = message.places();
    let fingerprint = message.fingerprint.as_ref();
    let (plain, by_day) = places.split_at(places.partition_point(|place| place.day.is_none()));
    let rows = |places: &[_]| places.iter().map(|&place| row(place, fingerprint)).collect();
    let mut are_new = match (plain, fingerprint) {
        ([], _) => Vec::new(),
        ([place], None) => {
            let is_new = DB::insert(conn, call, anchor, place.key).await;
            vec![is_new.map_err(Error::at_claim)?]
        }
        (plain, _) => {
            let rows: Vec<_> = rows(plain);
            insert::<DB>(conn, anchor, call, &rows).await?
        }
    };
    if let [place] = by_day {
        let mut plain = plain.iter().zip(&are_new);
        let is_known = plain.any(|(known, is_new)| known.key == place.key && !is_new);
        let rows: Vec<_> = rows(by_day);
        match insert::<DB>(conn, anchor, call, &rows).await {
            Ok(is_new) => are_new.extend(is_new),
            // A message in the plain table is a duplicate, even if its day is no longer kept.
            Err(Error::Expired { .. } | Error::TooFarAhead { .. } | Error::NoDay { .. }) if is_known => {}
            Err(error) => return Err(error),
        }
    }
    if !are_new.contains(&false) {
        return Ok(Decision::Fresh);
    }
    let is_new = |key: Option<&EncodedKey>| {
        let mut new = places.iter().zip(&are_new).filter(|(_, is_new)| **is_new);
        key.is_some_and(|key| new.any(|(place, _)| place.key == key.as_str()))
    };
    let mut earlier = Earlier {
        value: None,
        is_kept: is_new(message.key.as_ref()),
        has_new_action: is_new(message.business_key.as_ref()),
    };
    let is_second = earlier.is_kept && message.business_key.is_some();
    if fingerprint.is_some() || message.replays || message.has_letters || is_second {
        // This may include the delivery's own claims, which match and have no value yet.
        let mut stored = read::<DB>(conn, call, plain).await?;
        let given_up = stored.iter().filter(|claim| !tombstones(claim).is_empty());
        // The action is not done, and its letter holds another message.
        if is_second && given_up.map(|claim| claim.key.as_str()).eq([message.identity().key]) {
            return Err(LetterError::ActionGivenUp.into());
        }
        stored.extend(read::<DB>(conn, call, by_day).await?);
        earlier.value = earlier_value(message, stored)?;
    }
    Ok(Decision::Duplicate(earlier))
}

/// Checks a duplicate against its claims, and returns their value if it asks for that.
pub(crate) fn earlier_value(message: &MessageRequest<'_>, mut stored: Vec<Stored>) -> Result<Option<String>, Error> {
    // If the message has a letter, the claim of its action may be that of another message, with other content.
    let own = message.key.as_ref().map(EncodedKey::as_str);
    let is_own = |claim: &Stored| own == Some(claim.key.as_str());
    if stored
        .iter()
        .any(|claim| is_own(claim) && !tombstones(claim).is_empty())
    {
        stored.retain(is_own);
    }
    for claim in &stored {
        compare(claim, message.fingerprint.as_ref())?;
    }
    if let Some(tombstone) = stored.iter().flat_map(tombstones).next() {
        return Err(Error::given_up(tombstone));
    }
    let json = stored
        .into_iter()
        .find_map(|claim| claim.result)
        .filter(|_| message.replays);
    let value = json
        .map(String::from_utf8)
        .transpose()
        .map_err(|error| InvalidValue::Decode {
            type_name: "text",
            reason: error.to_string(),
        });
    Ok(value?)
}

async fn of_version<DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    call: Call<'_>,
    key: &str,
    version: ClaimedVersion,
) -> Result<Decision, Error> {
    let applied = DB::advance(conn, call, anchor, key, version).await;
    if applied.map_err(Error::at_claim)? {
        return Ok(Decision::Fresh);
    }
    let stored = read::<DB>(conn, call, &[tables::plain(key)]).await?;
    let tombstones = stored.first().map(tombstones).unwrap_or_default();
    let stored = stored.first().and_then(|claim| claim.version);
    match stored {
        Some(stored) if stored == version.number => Ok(Decision::Duplicate(Earlier::default())),
        // Without gaps, every earlier version was itself applied.
        Some(stored) if stored > version.number && version.gapless_from.is_some() => {
            Ok(Decision::Duplicate(Earlier::default()))
        }
        Some(stored) if stored > version.number => Ok(Decision::Stale),
        applied => Err(refusal(version.number, applied, &tombstones)),
    }
}

/// Why a version that is newer than the applied one may not follow it.
fn refusal(version: i64, applied: Option<i64>, tombstones: &[Tombstone]) -> Error {
    if let Some(own) = tombstones.iter().find(|own| own.version == Some(version)) {
        return Error::given_up(*own);
    }
    let cause = if tombstones.iter().any(|earlier| earlier.holds_up(applied, version)) {
        Cause::behind_letter()
    } else {
        Cause::of_order()
    };
    Error::OutOfTurn {
        version,
        applied,
        cause,
    }
}

pub(crate) fn tombstones(claim: &Stored) -> Vec<Tombstone> {
    Tombstone::all(claim.result.as_deref().unwrap_or_default())
}

/// Whether the previous version was applied between the two statements, each of which sees what was committed when it
/// began.
pub(crate) fn is_overtaken(error: &Error) -> bool {
    matches!(error, Error::OutOfTurn { version, applied: Some(applied), .. }
        if applied.checked_add(1) == Some(*version))
}
