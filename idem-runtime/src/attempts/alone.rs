//! Lets a delivery run alone in its process, so that a crash can be blamed on it.

use std::sync::LazyLock;
use std::time::Duration;

use crate::error::Error;
use crate::error::cause::Cause;
use crate::sqlx_internals::{AsyncSemaphore, sleep, timeout};

/// Each delivery with `attempts` holds one permit, and a delivery that runs alone holds all of them.
const PERMITS: u32 = 1 << 24;
static PROCESS: LazyLock<AsyncSemaphore> = LazyLock::new(|| AsyncSemaphore::new(true, PERMITS as usize));

/// The longest wait for a permit, so that a body that hangs does not block the other deliveries forever.
const LONGEST_WAIT: Duration = Duration::from_mins(2);

/// A semaphore permit. Its type is erased, or clippy would ask users in every handler to drop the permit sooner.
pub(crate) type Permit = Box<dyn Send + Sync>;

/// Takes one permit, and so waits until no delivery runs alone.
pub(crate) async fn in_company() -> Result<Permit, Error> {
    wait_for(1).await
}

/// Takes all permits, and so waits until no other delivery runs. A message runs alone if it may have crashed a process,
/// so that another crash can be blamed on it.
///
/// The function first sleeps, for longer the more `crashes` the message has. Messages with fewer crashes thus finish
/// first, and a process that is repeatedly killed from outside is not always running the same message.
pub(crate) async fn alone(crashes: u32) -> Result<Permit, Error> {
    sleep(Duration::from_millis(200) * crashes.min(10)).await;
    wait_for(PERMITS).await
}

async fn wait_for(permits: u32) -> Result<Permit, Error> {
    let permit = timeout(LONGEST_WAIT, PROCESS.acquire(permits)).await;
    Ok(Box::new(permit.map_err(|_| Error::Suspended(Cause::suspended()))?))
}
