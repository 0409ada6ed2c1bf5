//! Discards dead letters without running them. Their claims stay, marked as discarded, so that late redeliveries of the
//! messages do not run.

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::message::tombstone::Tombstone;
use crate::protocol::autonomous;
use crate::protocol::letter::locked::{LockedClaim, LockedLetter};

/// What became of the letters that were to be discarded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Discarded {
    /// How many were discarded.
    pub letters: u64,
    /// How many stay because it is not their turn: under `gapless`, only the next version can be skipped.
    pub out_of_turn: u64,
}

/// What happens to the row of a dead letter that is discarded.
#[derive(Clone, Copy)]
pub(crate) enum Then {
    Delete,
    Archive,
}

/// Discards the dead letters that meet this condition, each in its own transaction, lower versions first.
pub(crate) async fn discard<DB: Backend>(pool: &Pool<DB>, condition: &str, then: Then) -> Result<Discarded, Error> {
    let select = format!("SELECT id, last_at, state FROM idem_dead_letters WHERE {condition} ORDER BY version, id");
    let mut discarded = Discarded::default();
    for row in autonomous::run_on(pool, &select).await?.rows {
        let id = row.number(0).map_err(Error::at_letters);
        let last_at = row.number(1).map_err(Error::at_letters);

        // Discard a dead letter only if it is unchanged once it is locked: it has not failed again since this SELECT,
        // and if its state was `dead`, nobody has marked it for replay. Other states are not compared, because
        // discarding an earlier version of the same key changes them.
        let is_dead = row.text(2).map_err(Error::at_letters)? == "dead";
        let state = if is_dead { " AND state = 'dead'" } else { "" };
        let id = id?;
        let unchanged = format!("last_at = {}{state}", last_at?);
        discard_if(pool, id, &unchanged, then, &mut discarded).await?;
    }
    Ok(discarded)
}

/// Discards one dead letter, if it meets the condition once its row is locked.
pub(crate) async fn discard_if<DB: Backend>(
    pool: &Pool<DB>,
    id: i64,
    condition: &str,
    then: Then,
    discarded: &mut Discarded,
) -> Result<(), Error> {
    let mut tx = autonomous::Transaction::begin(pool).await?;
    let done = discard_in::<DB>(tx.connection(), id, condition, then, discarded).await;
    tx.end(done, Error::at_letters).await
}

/// Discards the dead letter with this id in an open transaction, if it still meets the SQL `condition`. The letter is
/// deleted or archived, as `then` says, and its claims are marked as discarded, so that late copies of the message are
/// still refused. The outcome is counted in `discarded`.
pub(crate) async fn discard_in<DB: Backend>(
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
    // Do not discard the dead letter if a replay is running and its handler has already succeeded. The message has
    // taken effect, and the replay is about to delete the dead letter.
    if is_passed && letter.is_replaying {
        return Ok(());
    }
    // Change the message's claims only if they still carry this dead letter's tombstones, the markers that say
    // "dead-lettered". An archived or successfully replayed dead letter has none, and its keys may belong to a newer
    // dead letter by now.
    let has_tombstones = !letter.is_archived && !is_passed;
    let keys: &[String] = if has_tombstones { &letter.keys } else { &[] };
    for key in keys {
        let Some(mut claim) = LockedClaim::find::<DB>(conn, &letter.consumer, key).await? else {
            continue;
        };

        // Take this dead letter's tombstone out of the claim.
        let Some(tombstone) = claim.take(letter.version) else {
            continue;
        };

        // Another dead letter shares this key and version, so the claim stays dead-lettered.
        if claim.has_letter(letter.version) {
            claim.save::<DB>(conn).await?;
            continue;
        }
        match letter.version {
            // Under `gapless`, only the next version can be skipped, and an earlier one is still missing.
            Some(version) if letter.is_gapless && claim.version < version.checked_sub(1) => {
                discarded.out_of_turn += 1;
                return Ok(());
            }
            // Skip this version, so that the next one may run.
            Some(_) if letter.is_gapless => claim.version = claim.version.max(letter.version),
            Some(_) => {}
            // Clear the placeholder version that kept the pruner from removing the claim while the dead letter existed.
            // The claim now expires like any other.
            None => claim.version = None,
        }

        // Put the tombstone back as "discarded", and replay the next version's dead letter if it waited for this one.
        claim.tombstones.retain(|earlier| earlier.version != letter.version);
        claim.tombstones.push(Tombstone {
            is_discarded: true,
            ..tombstone
        });
        claim.save::<DB>(conn).await?;
        letter.wake_successor::<DB>(conn, &claim).await?;
    }

    discarded.letters += 1;
    let end = match then {
        Then::Delete => "DELETE FROM idem_dead_letters",
        Then::Archive => "UPDATE idem_dead_letters SET state = 'archived', revision = revision + 1",
    };
    DB::query(conn, format!("{end} WHERE id = {id}")).await.map(drop)
}
