//! Keeps a rerun from repeating the correct work of a release that ran beside a bad one.

use std::collections::BTreeMap;

use crate::backend::Backend;
use crate::backend::syntax::milliseconds;
use crate::features::dead_letters::queries::select;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::row::RERUN;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Objection, ObjectionKind, listed};
use crate::operating::operator::actions::rerun::candidates::Claimants;
use crate::operating::operator::actions::rerun::plan::{Releases, Rerun, Selection};
use crate::util::finding::counted;

/// Stands for the calls that were kept without a release.
const UNKNOWN: &str = "unknown";

fn release_of<'c>(claimants: &Claimants<'c>) -> &'c str {
    claimants.maker.release().unwrap_or(UNKNOWN)
}

impl<DB: Backend> Actions<DB> {
    /// Leaves out the claims of the releases that the operator has not named, and returns how many. It objects if a whole period has
    /// several releases and none is named, or if a name is none of them.
    pub(super) async fn pick_releases(
        &self,
        rerun: &Rerun,
        chosen: &mut Vec<Claimants<'_>>,
    ) -> Result<u64, ActionError> {
        let names = match (&rerun.releases, &rerun.selection) {
            (Releases::Named(names), _) => &names[..],
            (Releases::TheOnlyOne, Selection::All) => &[],
            _ => return Ok(0),
        };
        if chosen.is_empty() {
            return Ok(0);
        }

        // Count the releases that have been rerun too. Otherwise a repeated command would take the good release for the only one.
        let rerun_before = format!(
            "SELECT DISTINCT source FROM idem_finished WHERE handler = {} AND kept_at >= {} AND kept_at < {} \
               AND (outcome = '{}' OR outcome LIKE '{RERUN}%') AND rerun_at IS NOT NULL",
            DB::SYNTAX.literal(&rerun.handler),
            milliseconds(rerun.period.start),
            milliseconds(rerun.period.end),
            CallOutcome::Processed.name()
        );
        let rerun_before = select(&self.pool, &rerun_before, |row| row.optional_text(0)).await?;
        let mut counts = BTreeMap::new();
        for name in &rerun_before {
            counts.insert(name.as_deref().unwrap_or(UNKNOWN), 0);
        }
        for claimants in &*chosen {
            *counts.entry(release_of(claimants)).or_default() += 1;
        }

        if let Some(name) = names.iter().find(|name| !counts.contains_key(name.as_str())) {
            return Err(objection(&format!("no release is called `{name}`"), &counts).into());
        }
        if names.is_empty() && counts.len() > 1 {
            return Err(objection("several releases have run in this period", &counts).into());
        }
        let before = chosen.len();
        chosen.retain(|claimants| names.is_empty() || names.iter().any(|name| name == release_of(claimants)));
        Ok((before - chosen.len()) as u64)
    }
}

fn objection(what: &str, counts: &BTreeMap<&str, u64>) -> Objection {
    let describe = |(name, count): (&&str, &u64)| format!("`{name}` with {}", counted(*count, "message"));
    let releases: Vec<String> = counts.iter().map(describe).collect();
    ObjectionKind::Doubtful.because(
        format!("{what}; there is {}", listed(&releases)),
        "name each bad one with `--release NAME`, because correct work would happen twice. `--all-releases` takes them all",
    )
}
