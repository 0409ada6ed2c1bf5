//! Adds a starting program's handlers to what is recorded about them, and keeps their earlier declarations, so that a
//! deploy can be rolled back to one.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap, HashSet};

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::Declaration;
use crate::features::declarations::facts::Facts;
use crate::features::declarations::program::{NewDeclaration, Program};
use crate::features::declarations::record::{ConsumerRecord, EntryStatus, RecordEntry};
use crate::features::declarations::table::Snapshot;
use crate::util::sort::sort_by_key;

/// The most superseded declarations that a consumer's record keeps for each tenant. The same limit applies to replaced
/// ones.
const MOST_EARLIER: usize = 20;

/// What happens, when a program starts, to a stored handler declaration that the program no longer has.
#[derive(Clone, Copy)]
pub(super) enum Fate {
    Becomes(EntryStatus),
    Forgotten,
}

/// Copies the recorded declarations to the program's tenant if that tenant was just named or renamed, so that the
/// program is still compared with them.
///
/// That is assumed when a record has no declarations for this tenant, and has some for exactly one other tenant. "No
/// tenant" counts as a tenant here.
pub(super) fn name_tenant(program: &Program, stored: &mut Snapshot) {
    for record in stored.records.values_mut() {
        let own = record
            .entries
            .iter()
            .filter(|entry| entry.namespace == program.namespace);
        let tenants: HashSet<&Option<String>> = own.clone().map(|entry| &entry.tenant).collect();
        if tenants.len() != 1 || tenants.contains(&program.tenant) {
            continue;
        }
        let copies: Vec<RecordEntry> = own.cloned().collect();
        for mut entry in copies {
            entry.tenant.clone_from(&program.tenant);
            record.entries.push(entry);
        }
    }
}

/// Gives each body that has only been reformatted its recorded hash, so that no rule takes it for an edit.
pub(super) fn undo_formatting(declared: &mut [NewDeclaration], stored: &Snapshot) {
    for new in declared {
        let entries = stored.records.get(new.consumer).into_iter();
        let alike = entries
            .flat_map(|record| &record.entries)
            .filter(|entry| entry.shape.as_ref() == Some(&new.shape));
        if let Some(latest) = alike.max_by_key(|entry| entry.last_start) {
            new.declaration.body.clone_from(&latest.declaration.body);
        }
    }
}

/// Finds the recorded declarations to mark as superseded: a declaration of the program takes their place, and no
/// process runs them any more. Each is identified by its consumer and its index in that consumer's record.
pub(super) fn superseded(comparison: &Comparison<'_>) -> Vec<((String, usize), Fate)> {
    // `new` takes the place of `old` if it receives its messages (`succeeds`), and does so through a `Consumer` with
    // the same name or queue (`resembles`), or both have no route.
    let takes_place = |new: &Declaration, old: OldDeclaration<'_>| {
        let is_same_place = match (new.address(), old.declaration.address()) {
            (Some(new), Some(old)) => new.resembles(old),
            (None, None) => true,
            _ => false,
        };
        is_same_place && comparison.succeeds(new, old)
    };
    let outdated = comparison.recorded.iter().filter(|old| {
        let mut declared = comparison.declared_for(old.consumer);
        old.is_current() && !comparison.is_live(**old) && declared.any(|new| takes_place(new, **old))
    });
    outdated
        .map(|old| {
            (
                (old.consumer.to_owned(), old.index),
                Fate::Becomes(EntryStatus::Superseded),
            )
        })
        .collect()
}

/// Counts the latest declarations of these consumers as part of this start, which does not record its own. Otherwise they would
/// no longer look like the previous version to the next start.
pub(super) fn carry_over(program: &Program, consumers: &BTreeSet<String>, stored: &mut Snapshot) {
    let start = stored.revision + 1;
    for consumer in consumers {
        let Some(record) = stored.records.get_mut(consumer) else {
            continue;
        };
        let is_routed = |entry: &RecordEntry| entry.belongs_to(program) && entry.declaration.route.is_some();
        let routed = record.entries.iter().filter(|entry| is_routed(entry));
        let latest = routed.map(|entry| entry.last_start).max();
        for entry in &mut record.entries {
            if is_routed(entry) && Some(entry.last_start) == latest {
                entry.last_start = start;
            }
        }
    }
}

/// Records a successful start: updates or removes the old entries as `fates` says, and makes the program's declarations
/// current. `fates` identifies an entry by its consumer and its index.
pub(super) fn record_start(
    program: &Program,
    declared: &[NewDeclaration],
    fates: &HashMap<(String, usize), Fate>,
    stored: &mut Snapshot,
    facts: &Facts,
) {
    let now = stored.now;

    // The revision counter numbers the starts.
    let start = stored.revision + 1;

    // Apply the fates, and remove the processes that have ended from each entry.
    for (consumer, record) in &mut stored.records {
        let ends: Vec<Option<i64>> = record.entries.iter().map(|entry| record.end_of(entry)).collect();
        for (index, mut entry) in std::mem::take(&mut record.entries).into_iter().enumerate() {
            match fates.get(&(consumer.clone(), index)) {
                Some(Fate::Forgotten) => continue,
                Some(Fate::Becomes(status)) => entry.status = *status,
                None => {}
            }
            entry.processes = facts.fleet.remaining(&entry, now);
            // Store the end, because the time from which it was derived changes with this start.
            entry.ended_at = if entry.processes.is_empty() { ends[index] } else { None };
            record.entries.push(entry);
        }
    }

    // Make each of the program's declarations the newest entry, reusing its entry from an earlier start if it has one.
    for new in declared {
        let record = stored.records.entry(new.consumer.to_owned()).or_default();
        record.is_inside_worker |= program.consumes && program.routes.is_some() && new.declaration.route.is_none();
        let is_same = |entry: &RecordEntry| entry.belongs_to(program) && entry.declaration == new.declaration;
        let mut entry = match record.entries.iter().position(is_same) {
            Some(index) => record.entries.remove(index),
            None => RecordEntry {
                namespace: program.namespace.clone(),
                tenant: program.tenant.clone(),
                declaration: new.declaration.clone(),
                first_start: start,
                ..RecordEntry::default()
            },
        };
        entry.status = EntryStatus::Current;
        entry.last_start = start;
        entry.started_at = now;
        entry.ended_at = None;
        entry.version.clone_from(&program.version);
        entry.shape = Some(new.shape.clone());
        entry.adopted_from = None;
        // Keep the senders of earlier starts, because another role of the same binary may receive the webhooks.
        if let Some(address) = new.declaration.address().filter(|address| address.is_inbox()) {
            let senders = entry.senders.get_or_insert_default();
            senders.extend(program.senders_at(address));
        }
        // Add this process to the entry only if the heartbeat table can be used. Without heartbeats, nobody could tell
        // later that the process has ended. A web process runs its endpoints, but not its routes.
        if facts.fleet.is_known && (program.consumes || new.declaration.route.is_none()) {
            entry.processes.extend(program.process);
        }
        record.entries.push(entry);

        // Bound the number of entries that are no longer current.
        drop_oldest(program, record);
    }
}

/// Removes the program's oldest superseded and replaced entries, beyond `MOST_EARLIER` of each.
fn drop_oldest(program: &Program, record: &mut ConsumerRecord) {
    sort_by_key(&mut record.entries, |entry| Reverse(entry.last_start));
    for status in [EntryStatus::Superseded, EntryStatus::Replaced] {
        let mut count = 0;
        record.entries.retain(|entry| {
            if !entry.belongs_to(program) || entry.status != status {
                return true;
            }
            count += 1;
            count <= MOST_EARLIER
        });
    }
}
