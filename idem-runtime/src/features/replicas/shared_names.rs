//! Finds live workers that have one program's name and read one source, but share no handler.
//!
//! They are probably two programs, and would replace each other. Startup cannot refuse them, because a rewritten handler and its
//! rollback look the same.

use std::collections::BTreeSet;

use crate::features::replicas::report::Process;
use crate::features::replicas::survey::Replicas;
use crate::features::replicas::warning::{Warning, list};

impl Replicas {
    /// Returns a warning for each pair of such workers.
    #[doc(hidden)]
    #[must_use]
    pub fn shared_names(&self) -> Vec<Warning> {
        let live: Vec<&Process> = self.live().collect();
        let mut warnings = Vec::new();
        for (index, one) in live.iter().enumerate() {
            warnings.extend(live[index + 1..].iter().filter_map(|other| compare(one, other)));
        }
        warnings
    }
}

/// Returns the same warning whichever of the two comes first.
pub(super) fn compare(one: &Process, other: &Process) -> Option<Warning> {
    let program = one.program.as_ref()?;
    if !other.presence.is_live() || other.is_web() || !one.is_version_of(other) {
        return None;
    }
    let mut first = one.handlers_beside(other);
    let mut second = other.handlers_beside(one);
    if !first.is_disjoint(&second) {
        return None;
    }
    if second < first {
        std::mem::swap(&mut first, &mut second);
    }

    let first_name = format!("{program}-{}", first.first()?);
    let second_name = format!("{program}-{}", second.first()?);
    let first = list(first);
    let second = list(second);
    Some(Warning {
        what: format!(
            "running workers of `{}` read one source as the program `{program}`, but share no handler: one has {first}, and \
             another has {second}. They count as versions of one program, so each loses its messages while it is stopped",
            one.service
        ),
        remedy: format!(
            "if both are meant to stay, give each its own name: call `.program({first_name:?})` on the `Service` with {first}, and \
             `.program({second_name:?})` on the one with {second}. If one is replacing the other, stop the old one"
        ),
    })
}

impl Process {
    /// The `consumer` of each handler that it has on a source which the other process reads too.
    fn handlers_beside(&self, other: &Self) -> BTreeSet<&str> {
        let shared = self.consumers.iter().filter(|own| other.on_source_of(own).is_some());
        let handlers = shared.flat_map(|consumer| &consumer.handlers);
        handlers.map(|handler| handler.consumer.as_str()).collect()
    }
}
