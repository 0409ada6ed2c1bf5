//! A check that runs once for each pool, before its first delivery: whether the table of claims is transactional. On
//! MySQL and MariaDB, a non-transactional table keeps the claim of a failed delivery. Its redelivery would then be a
//! duplicate, and the message would be lost.
//!
//! The check also refuses a MySQL replication group with several primaries. The claim refuses such a group too, but by
//! then the delivery's effects have already called other systems.

use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;

use crate::backend::Backend;
use crate::backend::claims::Engine;
use crate::backend::pool::PoolState;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes::{self, ErrorClass};
use crate::util::finding::{Finding, Report};

/// Fails if the table of claims uses a storage engine without transactions. Once a pool has passed, it is not checked
/// again. Call this only for databases that have several storage engines.
pub(crate) async fn check<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, pool: &PoolState) -> Result<(), Error> {
    if pool.is_fit.load(Relaxed) {
        return Ok(());
    }
    let _watch = guard.watch_statement();
    // Wrap the check's result in `Ok`, so that the guard closes the connection only if the check is cancelled, and not
    // if it fails.
    let checked = guard.run(|conn| DB::check_engine(conn).map(Ok::<_, Error>));
    match checked.await? {
        // Let the delivery go on. Its claim will report that the table is missing.
        Ok(Engine::NoTable) => Ok(()),
        Ok(Engine::Transactional) => {
            pool.is_fit.store(true, Relaxed);
            Ok(())
        }
        Ok(Engine::Other(engine)) => Err(Error::Unfit {
            report: Report::new(vec![Finding::engine(&engine)]),
            source: Cause::unfit(),
        }),
        // The table is locked. Skip the check, so that the claim's own timeout decides how long this delivery waits.
        // The pool's next delivery tries the check again.
        Err(error) if codes::classify(&error) == ErrorClass::LockTimeout => Ok(()),
        Err(error) if codes::unfit(&error).is_some() => Err(Error::at_claim(error)),
        Err(error) => Err(Error::database(Step::Begin)(error)),
    }
}
