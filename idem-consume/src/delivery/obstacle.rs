//! Describes what keeps a handler's calls from ending, where the cause is not in the handler.

use idem::expansion::running_alone;
use idem::health::Attention;
use idem::internal::LockWaits;
use idem::internal::duration::write;
use idem::retention::Handler as Declared;
use tokio::time::Instant;

/// Describes the session whose lock a call waits for.
pub(super) fn of_lock(waits: &LockWaits) -> Option<Attention> {
    let blocker = waits.blocker()?;
    let pid = blocker.pid;
    let mut facts = Vec::new();
    if !blocker.application.is_empty() {
        facts.push(format!("application `{}`", blocker.application));
    }
    facts.extend(blocker.state);
    facts.extend(blocker.age.map(|age| format!("open for {}", write(age))));
    let facts = if facts.is_empty() {
        String::new()
    } else {
        format!(" ({})", facts.join(", "))
    };
    Some(Attention::new(
        format!("it is waiting for a lock that the database's process {pid} holds{facts}"),
        format!(
            "End that transaction, if necessary with `SELECT pg_terminate_backend({pid})`. Restarting this service \
             only helps if the transaction belongs to it."
        ),
    ))
}

/// Describes the message that has its last attempt alone, if a call that started at this time has to wait for it.
pub(super) fn of_last_attempt(declared: &Declared, started: Instant) -> Option<Attention> {
    let (job, since) = running_alone()?;
    let counts_attempts = declared.attempts.is_some() || declared.can_count_attempts();
    if !counts_attempts || started.into_std() <= since {
        return None;
    }
    Some(Attention::new(
        format!(
            "it is waiting for `{job}`. A message of that handler may have crashed the process, so it is getting its \
             last attempt while other calls wait"
        ),
        "Processing continues when that call ends. If it was a deploy that killed the job, set `grace` below the time \
         that your platform allows for a shutdown.",
    ))
}
