//! Ends letters without an effect. Their claims stay as discarded, so that a late copy cannot bring them back.

use sqlx::Pool;

use crate::database::dialect::Dialect;
use crate::error::Error;
use crate::message::tombstone::Tombstone;
use crate::protocol::aside;
use crate::protocol::connection::Link;
use crate::protocol::letter::claim::LockedClaim;
use crate::protocol::letter::locked::LockedLetter;

/// What became of the letters that were to be discarded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discarded {
    /// How many were discarded.
    pub letters: u64,
    /// How many stay because it is not their turn: under `gapless`, only the next version can be skipped.
    pub out_of_turn: u64,
}

/// What happens to a discarded letter's own row.
#[derive(Clone, Copy)]
pub(crate) enum Then {
    Delete,
    Archive,
}

/// Discards the letters that meet this condition, each in its own transaction, lower versions first.
pub(crate) async fn discard<DB: Dialect>(pool: &Pool<DB>, condition: &str, then: Then) -> Result<Discarded, Error> {
    let select = format!("SELECT id, last_at FROM idem_dead_letters WHERE {condition} ORDER BY version, id");
    let mut discarded = Discarded::default();
    for row in aside::run_on(pool, &select).await?.rows {
        let [id, last_at] = [0, 1].map(|column| row.number(column).map_err(Error::at_letters));
        // A letter that has failed anew since is not the one that was meant. Its state is not compared, because
        // discarding its predecessor changes that.
        let (id, unchanged) = (id?, format!("last_at = {}", last_at?));
        discard_if(pool, id, &unchanged, then, &mut discarded).await?;
    }
    Ok(discarded)
}

/// Discards one letter, if it meets the condition once it is locked.
pub(crate) async fn discard_if<DB: Dialect>(
    pool: &Pool<DB>,
    id: i64,
    condition: &str,
    then: Then,
    discarded: &mut Discarded,
) -> Result<(), Error> {
    let mut link = Link::of_pool(pool).await?;
    let level = aside::begin(&mut link).await?;
    let done = one::<DB>(link.connection(), id, condition, then, discarded).await;
    aside::end(&mut link, level, done.map_err(Error::at_letters)).await
}

async fn one<DB: Dialect>(
    conn: &mut DB::Connection,
    id: i64,
    condition: &str,
    then: Then,
    discarded: &mut Discarded,
) -> sqlx::Result<()> {
    let Some(letter) = LockedLetter::find::<DB>(conn, id, condition).await? else {
        return Ok(());
    };
    let is_passed = letter.progress.passed_in.is_some();
    // The message has taken effect, and its replay is about to remove the letter.
    if is_passed && letter.is_replaying {
        return Ok(());
    }
    // Such a letter has no tombstones, and its keys may belong to a newer letter by now.
    let keys = if letter.is_archived || is_passed {
        &[]
    } else {
        letter.keys.as_slice()
    };
    for key in keys {
        let Some(mut claim) = LockedClaim::find::<DB>(conn, &letter.consumer, key).await? else {
            continue;
        };
        let Some(tombstone) = claim.take(letter.version) else {
            continue;
        };
        if claim.has_letter(letter.version) {
            claim.save::<DB>(conn).await?;
            continue;
        }
        match letter.version {
            Some(version) if letter.is_gapless && claim.version < version.checked_sub(1) => {
                discarded.out_of_turn += 1;
                return Ok(());
            }
            Some(_) if letter.is_gapless => claim.version = claim.version.max(letter.version),
            Some(_) => {}
            // From now on, the pruner treats it like any claim.
            None => claim.version = None,
        }
        claim.tombstones.retain(|earlier| earlier.version != letter.version);
        claim.tombstones.push(Tombstone {
            is_discarded: true,
            ..tombstone
        });
        claim.save::<DB>(conn).await?;
        letter.wake_successor::<DB>(conn, &claim).await?;
    }
    discarded.letters += 1;
    match then {
        Then::Delete => letter.delete::<DB>(conn).await,
        Then::Archive => letter.archive::<DB>(conn).await,
    }
}
