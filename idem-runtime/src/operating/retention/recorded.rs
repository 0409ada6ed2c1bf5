//! Keeps every pruner from using shorter retention windows than those that the handlers recorded in the database.

use crate::backend::Backend;
use crate::backend::tables::declarations::DECLARATIONS;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::recorded::RecordedWindows;
use crate::registry::windows::Windows;

/// Returns the retention periods, raised to at least those that the handlers stored in `idem_declarations`. They stay
/// unchanged if that table is missing, or this user may not read it.
pub(crate) async fn windows<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    windows: &Windows,
) -> Result<Windows, Error> {
    const SELECT: &str =
        "SELECT consumer, retain, business_retain, letter_retain FROM idem_declarations WHERE consumer <> ''";
    let mut windows = windows.clone();
    let Some(result) = autonomous::run_if_possible(guard, &DECLARATIONS, SELECT).await? else {
        return Ok(windows);
    };
    for row in &result.rows {
        let mut raise = || {
            let recorded = RecordedWindows {
                retain: row.optional_number(1)?,
                business_retain: row.optional_number(2)?,
                letter_retain: row.optional_number(3)?,
            };
            windows.raise(&row.text(0)?, recorded);
            Ok(())
        };
        raise().map_err(Error::database(Step::Declarations))?;
    }
    Ok(windows)
}

/// Returns the retention periods with none for the consumers that a worker has recorded. Its pruner may archive their claims,
/// or keep them for longer.
#[cfg(feature = "declarations")]
pub(crate) async fn without_workers<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    mut windows: Windows,
) -> Result<Windows, Error> {
    use crate::features::declarations::table::Snapshot;

    let stored = Snapshot::read(guard).await?.unwrap_or_default();
    let of_workers = stored.records.iter().filter(|(_, record)| record.is_of_workers());
    for consumer in of_workers.map(|(consumer, _)| consumer).chain(&stored.unreadable) {
        windows.keep(consumer);
    }
    Ok(windows)
}
