//! Removes the rows of processes, and what other workers have stored about their [programs](super::programs).

use crate::backend::syntax::{Syntax, one_of};
use crate::features::replicas::programs::Programs;
use crate::features::replicas::report::{Evidence, Process};

/// Returns the statements that dismiss the processes with these ids.
pub(crate) fn statements(sql: &Syntax, all: &[Process], ids: &[i64]) -> String {
    let mut remaining = all.to_vec();
    remaining.retain(|process| !ids.contains(&process.id));

    let mut statements = vec![format!("DELETE FROM idem_processes WHERE {}", one_of("id", ids))];
    statements.extend(corrections(sql, &Programs::new(&remaining)));
    statements.join("; ")
}

/// Returns the statements that bring the evidence of stopped and silent workers up to date.
///
/// A running worker corrects its evidence with its next report, but one that is gone cannot. Its evidence would apply again as
/// soon as the dismissed routes came back. A program that is away altogether keeps its evidence until one of its workers starts,
/// because nothing else would stop the dismissed program's next version from replacing it.
pub(super) fn corrections(sql: &Syntax, programs: &Programs<'_>) -> Vec<String> {
    let as_stored = |evidence: &Evidence| sql.literal(&serde_json::to_string(evidence).unwrap_or_default());
    let all = programs.processes().iter();
    let (live, gone): (Vec<_>, Vec<_>) = all.partition(|process| process.presence.is_live());

    let mut statements = Vec::new();
    for gone in gone {
        let stored = &gone.report.evidence;
        let current = programs.evidence(gone);
        if !stored.is_empty() && *stored != current && live.iter().any(|worker| programs.are_one(worker, gone)) {
            statements.push(format!(
                "UPDATE idem_processes SET report = replace(report, {}, {}) WHERE id = {}",
                as_stored(stored),
                as_stored(&current),
                gone.id
            ));
        }
    }
    statements
}
