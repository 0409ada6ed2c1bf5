//! Decides whether a program may start with its handlers, and computes what to record about them. This file does no
//! I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::Address;
use crate::features::declarations::facts::Facts;
use crate::features::declarations::hazard::{Hazard, HazardKind, Stake};
use crate::features::declarations::history::{self, Fate};
use crate::features::declarations::prefixes::NewPrefix;
use crate::features::declarations::program::{NewDeclaration, Program};
use crate::features::declarations::record::{EntryStatus, THE_PROGRAM};
use crate::features::declarations::refusal::{Refusal, how_to_accept};
use crate::features::declarations::rules::roles::{self, Clash};
use crate::features::declarations::rules::{
    addresses, arrivals, first_effects, ids, inboxes, keys, owners, routes, transfers, windows,
};
use crate::features::declarations::table::Snapshot;
use crate::features::declarations::web_senders::{self, Rename};
use crate::features::declarations::{lost_routes, other_programs};
use crate::message::tombstone::time_of;
use crate::registry::calls;
use crate::util::finding::{Finding, Report, Severity};
use idem_duration as duration;

/// How long a change that nobody accepted stays in the table after a program last tried it.
const KEEP_REFUSED: Duration = Duration::from_hours(7 * 24);

/// The decision about one start, and what to write for it.
pub(super) struct StartPlan {
    /// The new contents of the tables. After a refusal, only the list of changes differs from the old contents.
    pub(super) next: Snapshot,
    /// The warnings, or why the program must not start.
    pub(super) verdict: Result<Vec<Finding>, Refusal>,
    /// Whether only running processes cause the refusal. It would then end if they turn out to be dead, so the start
    /// retries for a while.
    pub(super) may_pass_soon: bool,
    /// The pauses to copy after a `Consumer` was renamed, as pairs of its old and its new address.
    pub(super) carried_pauses: Vec<(Address, Address)>,
    /// The same, for `Consumer`s that are named after a namespace that was adopted. The adoption's own pause ends.
    pub(super) adopted: Vec<(Address, Address)>,
}

/// Why a program is compared with the records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Start,
    /// A pipeline asks whether the program may be deployed, so a web process is judged as its workers will be.
    Check,
}

/// Collects what was decided about each unsafe change (hazard) that a starting program makes.
#[derive(Default)]
struct Decisions {
    findings: Vec<Finding>,
    /// What happens to each affected entry, which is identified by its consumer and its index.
    fates: HashMap<(String, usize), Fate>,
    /// The description of each accepted change, by the change's name.
    accepted: BTreeMap<String, String>,
    /// The description of each refused change, by the change's name.
    refused: BTreeMap<String, String>,
    /// Whether some refusal would remain even if all running processes ended.
    has_lasting_refusal: bool,
    carried_pauses: BTreeSet<(Address, Address)>,
    /// The consumers whose records stay as the workers have left them, because this web process has another route for them.
    left_to_workers: BTreeSet<String>,
}

/// Compares a starting program's handlers with the recorded ones, and decides whether it may start. Returns that
/// verdict, together with `next`: the records as they are to be written.
pub(super) fn plan(
    program: &Program,
    stored: &Snapshot,
    facts: &Facts,
    prefixes: &[NewPrefix],
    purpose: Purpose,
) -> StartPlan {
    let mut next = stored.clone();
    let mut decisions = Decisions::default();

    // Make the program's namespace the owner of those of its handlers that have none.
    owners::claim(program, &mut next, facts, &mut decisions.findings);
    // If another namespace (another application on this database) owns one of the handlers, refuse the start without
    // comparing the declarations. A comparison would wrongly list this program's differences as changes for the owner
    // to accept.
    if decisions.is_refused() {
        decisions.has_lasting_refusal = true;
        return decisions.refuse(stored.clone());
    }

    // Collect the unsafe changes (hazards) that each rule finds, and decide about each. If the program's tenant has
    // only been given a new name, `name_tenant` first moves the records to that name.
    let mut declared = declarations(program, &next, &mut decisions.findings);
    history::name_tenant(program, &mut next);
    history::undo_formatting(&mut declared, &next);
    for rename in web_senders::record(program, facts, &mut next) {
        decisions.decide_rename(rename, program, stored);
    }
    let clashes = roles::clashes(program, &facts.fleet, &mut next);
    let comparison = Comparison::new(program, &declared, &next, facts);
    let mut hazards = keys::hazards(&comparison);
    hazards.extend(first_effects::hazards(&comparison));
    hazards.extend(ids::hazards(&comparison));
    hazards.extend(arrivals::hazards(&comparison, &mut decisions.findings));
    hazards.extend(transfers::hazards(&comparison));
    hazards.extend(routes::hazards(&comparison, &mut decisions.findings));
    hazards.extend(addresses::hazards(&comparison, &mut decisions.findings));
    for hazard in &hazards {
        decisions.decide(hazard, &comparison, stored, purpose);
    }
    let mut own_changes: BTreeSet<String> = hazards.iter().map(|hazard| hazard.change.clone()).collect();
    own_changes.extend(clashes.iter().map(|clash| clash.change.clone()));
    own_changes.extend(prefixes.iter().map(NewPrefix::change));
    for clash in clashes {
        decisions.decide_clash(clash, &hazards, &comparison);
    }
    for refused in inboxes::moves(program, facts) {
        decisions.has_lasting_refusal |= refused.is_lasting;
        decisions.findings.push(refused.finding);
    }
    for prefix in prefixes {
        decisions.decide_prefix(prefix, &comparison);
    }
    decisions.findings.extend(keys::moves_between_crates(&comparison));
    if decisions.is_refused() {
        return decisions.refuse(stored.clone());
    }

    // The program may start. Warn if it brings back a handler that was replaced, and mark the recorded declarations
    // that harmless edits have superseded.
    if hazards.is_empty() {
        decisions.findings.extend(returns(&comparison));
    }
    let mut adopted = BTreeSet::new();
    for (old, after) in addresses::adopted(&comparison, &mut decisions.findings) {
        decisions.set_fate(old, Fate::Becomes(EntryStatus::Replaced));
        adopted.extend(old.declaration.address().map(|before| (before.clone(), after.clone())));
    }
    for (place, fate) in history::superseded(&comparison) {
        decisions.fates.entry(place).or_insert(fate);
    }

    let left_to_workers = &decisions.left_to_workers;
    decisions
        .fates
        .retain(|(consumer, _), _| !left_to_workers.contains(consumer));
    declared.retain(|new| !left_to_workers.contains(new.consumer));
    history::carry_over(program, left_to_workers, &mut next);

    // Record the accepted changes, the retention periods (windows), and the start itself.
    for (name, description) in &decisions.accepted {
        note(&mut next, name, description);
        next.accept(name, THE_PROGRAM);
    }
    let consumers: BTreeSet<&str> = declared.iter().map(|new| new.consumer).collect();
    for consumer in consumers {
        decisions
            .findings
            .extend(update_windows(program, consumer, &mut next, facts));
    }
    history::record_start(program, &declared, &decisions.fates, &mut next, facts);
    lost_routes::record(program, stored, facts, &mut next);
    decisions.findings.extend(lost_routes::warnings(program, stored, facts));

    // Forget a change that nobody accepted, once a worker has started with it, or no program has tried it for a while.
    let oldest = time_of(next.now) - KEEP_REFUSED;
    next.changes.retain(|name, change| {
        let has_started = program.consumes && own_changes.contains(name);
        change.accepted.is_some() || (change.seen > oldest && !has_started)
    });
    StartPlan {
        next,
        verdict: Ok(without_repeats(decisions.findings)),
        may_pass_soon: false,
        carried_pauses: decisions.carried_pauses.into_iter().collect(),
        adopted: adopted.into_iter().collect(),
    }
}

/// Returns the program's handler declarations that are to be compared with the stored ones. It leaves out handlers that
/// are compiled into the program but not routed, if another namespace owns them. It also leaves out, with a warning,
/// handlers whose stored record cannot be read.
fn declarations(program: &Program, stored: &Snapshot, findings: &mut Vec<Finding>) -> Vec<NewDeclaration> {
    let ours = program.owned();
    let mut declared = program.declarations();
    declared.retain(|new| {
        if stored.unreadable.contains(new.consumer) {
            let what = format!(
                "the stored declaration of the handler `{}` is damaged, or was written by a newer release of idem. \
                 Unsafe changes to this handler are therefore not detected",
                new.consumer
            );
            let remedy = "upgrade idem; or delete the handler's row from `idem_declarations`, and restart the program";
            findings.push(Finding::warning("declaration", what, remedy));
            return false;
        }
        let owner = stored
            .records
            .get(new.consumer)
            .and_then(|record| record.owner.as_ref());
        ours.contains(new.consumer) || owner.is_none_or(|owner| owner.namespace == program.namespace)
    });
    declared
}

impl Decisions {
    fn is_refused(&self) -> bool {
        self.findings.iter().any(|finding| finding.severity == Severity::Error)
    }

    /// Decides about one unsafe change. It passes if nothing is at risk, if the change is accepted, if it is a
    /// rollback, or if its check is waived. Otherwise the start is refused.
    ///
    /// The decision is collected in `self`, including the *fate* of the old declaration: what becomes of its stored
    /// entry.
    fn decide(&mut self, hazard: &Hazard<'_>, comparison: &Comparison<'_>, stored: &Snapshot, purpose: Purpose) {
        let program = comparison.program;
        let Some(stake) = hazard.stake(comparison) else {
            // The old handler has no stored data and is not running, so allow the change. Also delete its stored
            // declarations: nobody accepted this change, so a later return to the old version must be checked, and not
            // be allowed as a rollback.
            for old in comparison.recorded_for(hazard.old.consumer) {
                self.set_fate(old, Fate::Forgotten);
            }
            return;
        };

        if program.accepted.contains(&hazard.change) || stored.is_accepted(&hazard.change) {
            // The change is accepted, in the program's code or by an operator.
            let name = hazard.change.clone();
            self.accepted.entry(name).or_insert(hazard.description());

            // A renamed `Consumer` inherits the pauses of its old name.
            if hazard.kind == HazardKind::Renames {
                self.carried_pauses
                    .extend(addresses::pauses_to_carry(comparison, hazard));
            }

            // With `Joins`, both declarations stay in use.
            if hazard.kind != HazardKind::Joins {
                self.set_fate(hazard.old, Fate::Becomes(EntryStatus::Replaced));
            }
        } else if let Some(earlier) = hazard.earlier {
            // The program returns to an earlier declaration, so only warn. If an accepted change had replaced that one,
            // this reverses it, and the present declaration counts as replaced in turn.
            self.findings.push(rollback(&hazard.what));
            let status = if earlier.is_replaced() {
                EntryStatus::Replaced
            } else {
                EntryStatus::Superseded
            };
            self.set_fate(hazard.old, Fate::Becomes(status));
        } else if hazard.kind == HazardKind::ReplacesEnvelopeId && program.waives_id_change {
            self.findings
                .push(Finding::note("id-change", &hazard.what, hazard.remedy));
            self.set_fate(hazard.old, Fate::Forgotten);
        } else if let HazardKind::Reroutes { consumer } = hazard.kind
            && purpose == Purpose::Start
            && !program.consumes
        {
            // A web process takes no messages, so its route cannot apply one twice. It must not record the route, or workers
            // with the same change would no longer be refused.
            self.findings.push(route_of_web_process(hazard));
            self.left_to_workers
                .extend([consumer, hazard.old.consumer].map(str::to_owned));
        } else {
            // Refuse the start. If only a running process is at risk, the refusal ends when that process does. Several
            // hazards can belong to one change, which is reported once, unless each of them concerns other programs.
            self.has_lasting_refusal |= stake != Stake::Running;
            let advice = other_programs::advice(comparison, hazard.old);
            let is_advised = |advice: &String| self.findings.iter().any(|found| found.remedy.ends_with(advice));
            if !self.refused.contains_key(&hazard.change) || advice.as_ref().is_some_and(|advice| !is_advised(advice)) {
                self.refused
                    .entry(hazard.change.clone())
                    .or_insert(hazard.description());
                self.findings.push(error(hazard, stake, advice, comparison.now));
            }
        }
    }

    /// Refuses the start unless the change is accepted. It only warns if a process without a record already runs the handler,
    /// or if this process has called it, as a program does that seeds its data: the claims may then come from that call.
    fn decide_prefix(&mut self, prefix: &NewPrefix, comparison: &Comparison<'_>) {
        let change = prefix.change();
        let is_new = comparison.to_compare().any(|new| new.consumer == prefix.consumer);
        if comparison.program.accepted.contains(&change) || comparison.stored.is_accepted(&change) {
            self.accepted.insert(change, prefix.description());
        } else if is_new && !calls::has_called(prefix.consumer) {
            self.has_lasting_refusal = true;
            self.refused.insert(change, prefix.description());
            self.findings.push(prefix.error());
        } else {
            self.findings.push(prefix.warning());
        }
    }

    /// Refuses a worker that looks like another role, unless the change is accepted. If another rule has found that one of the other
    /// worker's handlers was replaced, the name of that change stands for both.
    fn decide_clash(&mut self, clash: Clash, hazards: &[Hazard<'_>], comparison: &Comparison<'_>) {
        let replacements = hazards
            .iter()
            .filter(|hazard| clash.lacking.contains(hazard.old.consumer));
        let names: Vec<&String> = replacements
            .map(|hazard| &hazard.change)
            .chain([&clash.change])
            .collect();
        let is_accepted =
            |name: &&String| comparison.program.accepted.contains(name) || comparison.stored.is_accepted(name);
        if names.iter().any(is_accepted) {
            // Record this even if the other worker has stopped, because a rollback has no `accept` in its code.
            self.accepted.insert(clash.change, clash.description);
        } else if clash.is_unsafe {
            self.has_lasting_refusal |= !clash.is_running;
            self.findings.push(clash.error());
            if !names.iter().any(|name| self.refused.contains_key(*name)) {
                self.refused.insert(clash.change, clash.description);
            }
        }
    }

    /// Refuses the start unless the change is accepted.
    fn decide_rename(&mut self, rename: Rename, program: &Program, stored: &Snapshot) {
        if program.accepted.contains(&rename.change) || stored.is_accepted(&rename.change) {
            self.accepted.insert(rename.change, rename.description);
        } else {
            self.has_lasting_refusal = true;
            self.findings.push(rename.error());
            self.refused.insert(rename.change, rename.description);
        }
    }

    fn set_fate(&mut self, old: OldDeclaration<'_>, fate: Fate) {
        self.fates.insert((old.consumer.to_owned(), old.index), fate);
    }

    /// Builds the plan for a refused start. It records only the refused changes, so that operators can see them.
    fn refuse(mut self, mut next: Snapshot) -> StartPlan {
        for (name, description) in &self.refused {
            note(&mut next, name, description);
        }
        self.findings.retain(|finding| finding.severity == Severity::Error);
        let refusal = Refusal {
            report: Report::new(without_repeats(self.findings)),
            changes: self.refused.into_keys().collect(),
        };
        StartPlan {
            next,
            verdict: Err(refusal),
            may_pass_soon: !self.has_lasting_refusal,
            carried_pauses: Vec::new(),
            adopted: Vec::new(),
        }
    }
}

fn error(hazard: &Hazard<'_>, stake: Stake, other_programs: Option<String>, now: i64) -> Finding {
    let check = match hazard.kind {
        HazardKind::ReplacesEnvelopeId => "id-change",
        HazardKind::Replaces | HazardKind::Renames | HazardKind::Reroutes { .. } | HazardKind::Joins => "declaration",
    };
    let stake = match stake {
        Stake::Stored(what) => what,
        Stake::Running => "a running process",
    };
    let Hazard { what, old, new, .. } = hazard;
    let seconds = now.saturating_sub(old.entry.started_at).max(0).unsigned_abs() / 1000;
    let what = format!(
        "{what}\n  recorded, with {stake}: {}\n  last started: {} ago{}\n  this program: {new}",
        old.declaration,
        duration::approximate(Duration::from_secs(seconds.max(1))),
        old.origin()
    );
    let remedy = match other_programs {
        Some(advice) => format!("{}\n  other programs: {advice}", hazard.remedy),
        None => hazard.remedy.to_owned(),
    };
    Finding::error(check, what, remedy)
}

/// Warns about handlers that come back after an accepted change replaced them. The rules do not report this, because
/// such a handler matches its own recorded declaration.
fn returns(comparison: &Comparison<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for new in comparison
        .declared
        .iter()
        .filter(|new| comparison.program.owned().contains(new.consumer))
    {
        let mut recorded = comparison.recorded_for(new.consumer);
        if recorded.any(|old| old.is_replaced() && *old.declaration == new.declaration) {
            findings.push(rollback(&format!(
                "the handler `{}` was replaced in a later version, so messages that were processed since then could \
                 take effect twice",
                new.consumer
            )));
        }
    }
    findings
}

fn route_of_web_process(hazard: &Hazard<'_>) -> Finding {
    Finding::warning(
        "declaration",
        format!(
            "this web process and its workers have different routes: in this process, {}",
            hazard.what
        ),
        "deploy the same version to both roles soon, because the workers ignore or dead-letter the types that they have no \
         route for. If the workers are the older ones, their start will be refused, and will say what to do",
    )
}

fn rollback(what: &str) -> Finding {
    Finding::warning(
        "declaration",
        format!("this program returns to an earlier declaration: {what}"),
        "if this is a rollback, or an old replica restarted during a deploy, finish the rollback or the deploy soon. \
         Otherwise, deploy the newer version again",
    )
}

/// Records the consumer's retention periods in `next`. Returns a warning if shorter periods have to wait for
/// acceptance.
fn update_windows(program: &Program, consumer: &str, next: &mut Snapshot, facts: &Facts) -> Option<Finding> {
    let has_something_to_lose = facts.with_claims.contains(consumer) || facts.with_waiting_work.contains(consumer);
    let record = next.records.entry(consumer.to_owned()).or_default();
    let declared = windows::declared(program, consumer);
    if let Some(outdated) = windows::outdated_acceptance(record, declared) {
        next.changes.remove(&outdated);
    }
    let (shortening, description) = windows::update(consumer, record, declared, has_something_to_lose)?;
    let name = shortening.change.clone();
    record.shortening = Some(shortening);
    note(next, &name, &description);
    if program.accepted.contains(&name) || next.is_accepted(&name) {
        next.accept(&name, THE_PROGRAM);
        return None;
    }
    let what = format!("{description}; the old window stays in force");
    let remedy = format!("to shorten it, {}", how_to_accept(&[name]));
    Some(Finding::warning("declaration", what, remedy))
}

/// Records that a program started, or tried to start, with this change.
fn note(next: &mut Snapshot, name: &str, description: &str) {
    let now = time_of(next.now);
    let change = next.change(name);
    description.clone_into(&mut change.description);
    change.seen = now;
}

fn without_repeats(findings: Vec<Finding>) -> Vec<Finding> {
    let mut distinct = Vec::new();
    for finding in findings {
        if !distinct.contains(&finding) {
            distinct.push(finding);
        }
    }
    distinct
}
