//! Adds a start to the records, and keeps the earlier declarations to which a rollback may return.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::declarations::comparison::{Comparison, Recorded};
use crate::declarations::declaration::Declaration;
use crate::declarations::facts::Facts;
use crate::declarations::program::{Declared, Program};
use crate::declarations::record::{Entry, Record, Status};
use crate::declarations::table::Stored;

/// How many superseded declarations a consumer keeps for each tenant, and how many replaced ones.
const MOST_EARLIER: usize = 20;

/// What a start does to a recorded declaration that the program does not have.
#[derive(Clone, Copy)]
pub(super) enum Fate {
    Becomes(Status),
    Forgotten,
}

/// If the program's tenant has no declarations, but one other tenant has, or the store without a tenant, the tenant has just
/// been named or renamed. It then starts from those declarations.
pub(super) fn name_tenant(program: &Program, stored: &mut Stored) {
    for record in stored.records.values_mut() {
        let own = record
            .entries
            .iter()
            .filter(|entry| entry.namespace == program.namespace);
        let tenants: BTreeSet<&Option<String>> = own.clone().map(|entry| &entry.tenant).collect();
        if tenants.len() != 1 || tenants.contains(&program.tenant) {
            continue;
        }
        let copies: Vec<Entry> = own.cloned().collect();
        for mut entry in copies {
            entry.tenant.clone_from(&program.tenant);
            record.entries.push(entry);
        }
    }
}

/// The declarations whose place one of the program's takes, and that no process runs any more.
pub(super) fn superseded(comparison: &Comparison<'_>) -> Vec<((String, usize), Fate)> {
    let takes_place = |new: &Declaration, old: Recorded<'_>| {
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
        .map(|old| ((old.consumer.to_owned(), old.index), Fate::Becomes(Status::Superseded)))
        .collect()
}

/// Applies the fates, each of which names an entry by its consumer and its index, and makes the program's declarations
/// current.
pub(super) fn record_start(
    program: &Program,
    declared: &[Declared],
    fates: &BTreeMap<(String, usize), Fate>,
    stored: &mut Stored,
    facts: &Facts,
) {
    let now = stored.now;
    let start = stored.revision + 1;
    for (consumer, record) in &mut stored.records {
        for (index, mut entry) in std::mem::take(&mut record.entries).into_iter().enumerate() {
            match fates.get(&(consumer.clone(), index)) {
                Some(Fate::Forgotten) => continue,
                Some(Fate::Becomes(status)) => entry.status = *status,
                None => {}
            }
            entry.processes = facts.fleet.remaining(&entry, now);
            record.entries.push(entry);
        }
    }
    for new in declared {
        let record = stored.records.entry(new.consumer.to_owned()).or_default();
        let is_same = |entry: &Entry| entry.belongs_to(program) && entry.declaration == new.declaration;
        let mut entry = match record.entries.iter().position(is_same) {
            Some(index) => record.entries.remove(index),
            None => Entry {
                namespace: program.namespace.clone(),
                tenant: program.tenant.clone(),
                declaration: new.declaration.clone(),
                first_start: start,
                ..Entry::default()
            },
        };
        entry.status = Status::Current;
        entry.last_start = start;
        entry.started_at = now;
        // Without the reports, nobody would learn that the process has ended.
        if facts.fleet.is_known {
            entry.processes.extend(program.process);
        }
        record.entries.push(entry);
        drop_oldest(program, record);
    }
}

fn drop_oldest(program: &Program, record: &mut Record) {
    record.entries.sort_by_key(|entry| Reverse(entry.last_start));
    for status in [Status::Superseded, Status::Replaced] {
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
