//! Lets a delivery run alone in its process, so that a crash can be blamed on it.

use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::Error;
use crate::error::cause::Cause;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{AsyncSemaphore, sleep, spawn, timeout};

const PERMITS: u32 = 1 << 24;
/// Each delivery with `attempts` holds one permit while it runs.
static RUNNING: LazyLock<AsyncSemaphore> = LazyLock::new(|| AsyncSemaphore::new(true, PERMITS as usize));
/// Each such delivery needs one permit for a moment in order to start. A delivery that runs alone holds all of them.
static ENTRY: LazyLock<AsyncSemaphore> = LazyLock::new(|| AsyncSemaphore::new(true, PERMITS as usize));
/// A delivery that has to run alone holds this for its whole run, so two suspects never meet. They queue here and not for
/// `ENTRY`, so that other deliveries start between them.
static TURN: LazyLock<AsyncSemaphore> = LazyLock::new(|| AsyncSemaphore::new(true, 1));

/// The delivery that keeps all others from starting until it ends: its `consumer`, and since when.
static ALONE: Mutex<Weak<(String, Instant)>> = Mutex::new(Weak::new());

/// The longest wait for a permit, so that a body that hangs does not block the other deliveries forever.
const LONGEST_WAIT: Duration = Duration::from_mins(2);
/// See [`Solitude::Brief`].
const MOMENT: Duration = Duration::from_millis(250);
/// See [`Solitude::BesideLongCalls`].
const LONG_CALL: Duration = Duration::from_secs(5);

/// A semaphore permit. Its type is erased, or clippy would ask users in every handler to drop the permit sooner.
pub(crate) type Permit = Box<dyn Send + Sync>;

/// How strictly a delivery runs alone.
#[derive(Clone, Copy)]
pub(crate) enum Solitude {
    /// It waits for all other deliveries, and none starts until it has ended.
    Complete,
    /// It waits a few seconds for the others, and none starts until it has ended. A service uses this for the run that
    /// decides whether the message becomes a dead letter.
    BesideLongCalls,
    /// It waits a moment for the others, and keeps them out for another moment. A service uses this for all earlier
    /// runs, because most messages that a crash interrupts are innocent, and may be slow.
    Brief,
}

/// Returns the `consumer` of the delivery that keeps all others from starting until it ends, and since when it has.
#[must_use]
pub fn running_alone() -> Option<(String, Instant)> {
    let alone = ALONE.lock().upgrade()?;
    Some((*alone).clone())
}

/// Takes one permit, and so waits until no delivery runs alone.
pub(crate) async fn in_company() -> Result<Permit, Error> {
    if let Some(_entry) = ENTRY.try_acquire(1)
        && let Some(permit) = RUNNING.try_acquire(1)
    {
        return Ok(Box::new(permit));
    }
    let _entry = wait_for(&ENTRY, 1).await?;
    wait_for(&RUNNING, 1).await
}

/// Waits until no other delivery runs, and keeps new ones from starting. A message runs alone if it may have crashed a
/// process, so that another crash can be blamed on it.
///
/// The function first sleeps, for longer the more `crashes` the message has. Messages with fewer crashes thus finish
/// first, and a process that is repeatedly killed from outside is not always running the same message.
pub(crate) async fn alone(consumer: &str, crashes: u32, solitude: Solitude) -> Result<Permit, Error> {
    sleep(Duration::from_millis(200) * crashes.min(10)).await;
    let turn = wait_for(&TURN, 1).await?;
    let entry = wait_for(&ENTRY, PERMITS).await?;
    let name = Arc::new((consumer.to_owned(), Instant::now()));
    if !matches!(solitude, Solitude::Brief) {
        *ALONE.lock() = Arc::downgrade(&name);
    }
    match solitude {
        Solitude::Complete => drop(wait_for(&RUNNING, PERMITS).await?),
        Solitude::BesideLongCalls => drop(timeout(LONG_CALL, RUNNING.acquire(PERMITS)).await),
        Solitude::Brief => drop(timeout(MOMENT, RUNNING.acquire(PERMITS)).await),
    }
    let running = wait_for(&RUNNING, 1).await?;

    let exclusion = Arc::new(Mutex::new(Some(entry)));
    if let Solitude::Brief = solitude {
        let exclusion = Arc::downgrade(&exclusion);
        drop(spawn(erased(async move {
            sleep(MOMENT).await;
            if let Some(exclusion) = exclusion.upgrade() {
                exclusion.lock().take();
            }
        })));
    }
    // `entry` is released before `turn`, so the deliveries that have waited for it go before the next suspect.
    Ok(Box::new((name, running, exclusion, turn)))
}

async fn wait_for(semaphore: &'static AsyncSemaphore, permits: u32) -> Result<Permit, Error> {
    let permit = timeout(LONGEST_WAIT, semaphore.acquire(permits)).await;
    let cause = || running_alone().map_or_else(Cause::suspended, |(consumer, _)| Cause::behind_suspect(consumer));
    Ok(Box::new(permit.map_err(|_| Error::Suspended(cause()))?))
}
