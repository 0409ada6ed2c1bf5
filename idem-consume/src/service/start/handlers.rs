//! Compares a service's handlers with the database's record of them.

use idem::Backend;
use idem::doctor::Severity;
use idem::internal::{Program, recorded_consumers};

use crate::error::Error;
use crate::service::builder::Settings;
use crate::service::declarations::{self, RecordState};
use crate::service::id_change::IdChange;
use crate::service::start::broker::CheckedLoop;
use crate::service::start::judge::Judge;

/// Refuses changes to the handlers that could repeat or lose a message, and records the handlers' keys and routes in
/// the database. This comes after the other checks of the database, so that a program which fails those records
/// nothing. Returns whether they could be recorded, and whether there was an earlier record to compare them with.
pub(super) async fn declare<DB: Backend>(
    settings: &Settings<DB>,
    loops: &[CheckedLoop<DB>],
    program: &Program,
) -> Result<RecordState, Error> {
    if !settings.declares {
        return Ok(RecordState::Missing);
    }
    let pool = &settings.pool;

    // Check that no handler with processed messages now reads their ids in another way.
    let id_changes: Vec<IdChange> = loops.iter().flat_map(CheckedLoop::id_changes).collect();
    let mut findings = Vec::new();
    for change in &id_changes {
        findings.extend(change.examine(pool).await?.map(|finding| (change.consumer, finding)));
    }
    // Drop the findings for consumers whose handlers are recorded in the database, because `declarations::record`
    // checks those below. Read that list only now, after `examine` has looked for processed messages. A replica that is
    // starting records its handlers before it processes any, so we never see its messages without its handlers.
    let mut recorded = recorded_consumers(pool).await.map_err(Error::Database)?;
    recorded.retain(|_, namespaces| namespaces.contains(&settings.namespace));
    findings.retain(|(consumer, _)| !recorded.contains_key(*consumer));
    Judge::new(settings).judge(
        findings
            .iter()
            .map(|(_, finding)| (finding.check, Severity::Error, finding)),
    )?;

    // Compare and record the handlers. If the tables for that cannot be used, store at least the changes of ids.
    if !declarations::record(program, settings).await? {
        for change in &id_changes {
            change.record(pool).await?;
        }
        return Ok(RecordState::Missing);
    }
    Ok(if recorded.is_empty() {
        RecordState::First
    } else {
        RecordState::Compared
    })
}
