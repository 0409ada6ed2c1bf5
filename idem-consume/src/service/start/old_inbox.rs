//! Refuses a start while the inbox's table has to be upgraded.
//!
//! That upgrade cannot be undone, so a start that is refused after it would leave no release that can run. This start therefore runs
//! its other checks too, without changing anything, and reports what they find first.

use futures_util::future::join_all;
use idem::Backend;
use idem::internal::{Program, erased};
use tokio::time::timeout;

use crate::error::{Error, describe};
use crate::service::builder::Settings;
use crate::service::declarations;
use crate::service::lifecycle::LoopError;
use crate::service::sender_retries::SenderRetries;
use crate::service::start::broker::{BROKERS_TIMEOUT, CheckedLoop};
use crate::service::start::database::{check_database, check_default_relay, is_away, uses_inbox};

/// Fails if the service uses the inbox, and its table is from an earlier release.
pub(super) async fn refuse_old_inbox<DB: Backend>(
    settings: &Settings<DB>,
    loops: &[CheckedLoop<DB>],
    program: &Program,
) -> Result<(), Error> {
    if !uses_inbox(settings, program) {
        return Ok(());
    }
    let queue = idem::inbox::Queue::new(&settings.pool, "check");
    let finding = match queue.pending_upgrade().await {
        Ok(Some(finding)) => finding,
        Err(error) if is_away(&error) => return Err(Error::Database(error)),
        // A later step explains why the table cannot be read.
        Ok(None) | Err(_) => return Ok(()),
    };
    Err(match check_the_rest(settings, loops, program).await {
        Ok(()) => Error::Settings(format!("the service failed to start:\n{finding}")),
        Err(Error::Database(error)) if is_away(&error) => Error::Database(error),
        Err(other) => Error::Settings(format!(
            "{}\nResolve that first, while the earlier release can still run. After that, one more step is needed:\n{finding}",
            describe(&other)
        )),
    })
}

async fn check_the_rest<DB: Backend>(
    settings: &Settings<DB>,
    loops: &[CheckedLoop<DB>],
    program: &Program,
) -> Result<(), Error> {
    erased(check_database(settings)).await?;
    check_default_relay(settings).await?;
    erased(SenderRetries::new(program, settings).check()).await?;
    if settings.declares {
        erased(declarations::compare(program, &settings.pool)).await?;
    }
    let checks = loops
        .iter()
        .map(|checked| timeout(BROKERS_TIMEOUT, erased(checked.check_without_declaring())));
    for checked in join_all(checks).await {
        if let Ok(Err(LoopError::Refused(error))) = checked {
            return Err(error);
        }
    }
    Ok(())
}
