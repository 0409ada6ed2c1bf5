//! Compares a starting program's handlers with those recorded in the database, and records them if the program may
//! start.
//!
//! 1. `table.rs` reads the records, and `facts.rs` looks up what each consumer has to lose.
//! 2. Each file of `rules/` finds one kind of *hazard*: keys, first effects, ids, arrivals, transfers, routes, addresses.
//!    Four more decide about owners, roles, inboxes and windows.
//! 3. `plan.rs` decides about each hazard. It passes if nothing is at stake, if its name is accepted, or if it returns
//!    to an earlier declaration. Otherwise the start is refused. Steps 2 and 3 do no I/O.
//! 4. This module writes the result, unless another start has written since step 1. Then it begins again.
//!
//! A start also records the routes that have gone (`lost_routes.rs`). A running service checks each ignored message
//! against them, and against its own routes (`idem-consume`'s `service/route_watch.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::declarations::DECLARATIONS;
use crate::error::Error;
use crate::error::letter::LetterError;
use crate::features::declarations::declaration::Address;
use crate::features::declarations::facts::Facts;
use crate::features::declarations::lost_routes::{self, FormerRoute};
use crate::features::declarations::plan::{self, Purpose, StartPlan};
use crate::features::declarations::prefixes::{self, NewPrefix};
use crate::features::declarations::program::Program;
use crate::features::declarations::refusal::{DeclareError, Refusal};
use crate::features::declarations::table::Snapshot;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes;
use crate::util::erased::erased;
use crate::util::finding::{Finding, Report};
use crate::util::sqlx_internals::sleep;

/// How long a start retries if only a running process causes its refusal. A killed process still counts as running for
/// 15 seconds, so the start waits a little longer than that.
const WAIT_FOR_SILENCE: Duration = Duration::from_secs(17);

/// The result of the comparison for a program that may start.
#[derive(Debug)]
pub struct Started {
    /// The warnings and notes.
    pub findings: Vec<Finding>,
    /// Whether the tables of declarations could be used.
    pub is_recorded: bool,
    /// The routes that the program's `Consumer`s have lost.
    pub former_routes: Vec<FormerRoute>,
}

/// What the database holds about a starting program.
struct Reading {
    stored: Snapshot,
    facts: Facts,
    prefixes: Vec<NewPrefix>,
}

#[allow(clippy::missing_errors_doc, reason = "the type of the error says why")]
impl Program {
    /// Compares the program with the records, and writes nothing. Unlike a start, it fails if it cannot read them,
    /// unless the database is new.
    pub async fn check<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Started, DeclareError> {
        let Some(Reading {
            stored,
            facts,
            prefixes,
        }) = self.read(pool).await?
        else {
            if is_new(pool).await? {
                return Ok(in_new_database());
            }
            return Err(unchecked(
                "the tables `idem_declarations` and `idem_changes` are missing, or this user may not read them",
            ));
        };
        if let Some(consumer) = self.owned().into_iter().find(|name| stored.unreadable.contains(*name)) {
            let what = format!(
                "the stored declaration of the handler `{consumer}` is damaged, or was written by a newer release of \
                 idem"
            );
            return Err(unchecked(&what));
        }
        self.started(plan::plan(self, &stored, &facts, &prefixes, Purpose::Check))
    }

    fn started(&self, plan: StartPlan) -> Result<Started, DeclareError> {
        Ok(Started {
            findings: plan.verdict?,
            is_recorded: true,
            former_routes: lost_routes::of_program(self, &plan.next),
        })
    }

    /// Compares the program's handlers with those that earlier starts recorded, and records them unless an unsafe
    /// change refuses the start. Returns the warnings, and whether the program could be recorded.
    pub async fn start<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Started, DeclareError> {
        let began = Instant::now();
        loop {
            let Some(Reading {
                stored,
                facts,
                prefixes,
            }) = self.read(pool).await?
            else {
                // The tables cannot be read, so start unchecked, with a warning.
                let prefixes = prefixes::find(pool, self, &Snapshot::default()).await?;
                return Ok(unrecorded(self.warn_of(&prefixes)));
            };
            let plan = plan::plan(self, &stored, &facts, &prefixes, Purpose::Start);

            // Only a running process causes the refusal. It may have just been killed, so wait for it to fall silent.
            if plan.may_pass_soon && began.elapsed() < WAIT_FOR_SILENCE {
                sleep(Duration::from_secs(1)).await;
                continue;
            }

            // A renamed `Consumer` inherits the pauses of its old name, in the same transaction.
            let mut pauses = Vec::new();
            for (from, to) in &plan.carried_pauses {
                pauses.push(copy_pauses::<DB>(from, to));
            }
            for (from, to) in &plan.adopted {
                pauses.extend(end_adoption::<DB>(from, to));
            }
            // Write the plan even if it refuses the start, because the write detects whether another program started in
            // the meantime. The refusal could then be caused by that program's new claims, so the comparison is
            // repeated.
            match stored.replace(pool, &plan.next, &pauses).await {
                Ok(true) => return self.started(plan),
                // This user may read the tables but not write them. The verdict still applies, except about new prefixes,
                // because an earlier start could not have recorded its routes either.
                Err(Error::Database { source, .. }) if codes::is_denied(&source) => {
                    let mut findings = plan::plan(self, &stored, &facts, &[], Purpose::Start).verdict?;
                    findings.extend(self.warn_of(&prefixes));
                    return Ok(unrecorded(findings));
                }
                Err(error) => return Err(error.into()),
                // Another process wrote first, so compare again. Each retry means that one start succeeded, so there is
                // at most one retry for each other process.
                Ok(false) => sleep(Duration::from_millis(fastrand::u64(..50))).await,
            }
        }
    }

    /// Reads what the decision about the start needs. Returns `None` if the tables cannot be read.
    ///
    /// The records are read first, because a program records its start before it writes any claim.
    async fn read<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Option<Reading>, Error> {
        let stored = Snapshot::read(&mut ConnectionGuard::acquire(pool).await?).await?;
        let Some(stored) = stored else { return Ok(None) };
        let mut facts = erased(Facts::gather(pool, self, &stored)).await?;
        for inbox in lost_routes::inboxes(self, &stored, &facts.fleet) {
            facts.read_waiting_types(pool, inbox).await?;
        }
        let prefixes = prefixes::find(pool, self, &stored).await?;
        Ok(Some(Reading {
            stored,
            facts,
            prefixes,
        }))
    }

    fn warn_of(&self, prefixes: &[NewPrefix]) -> Vec<Finding> {
        let unaccepted = prefixes
            .iter()
            .filter(|prefix| !self.accepted.contains(&prefix.change()));
        unaccepted.map(NewPrefix::warning).collect()
    }
}

/// Lets the program start without a record, and adds a warning that its changes are not checked.
fn unrecorded(mut findings: Vec<Finding>) -> Started {
    findings.push(Finding::warning(
        "declaration",
        "this program cannot use the tables `idem_declarations` and `idem_changes`, so it cannot detect an unsafe \
         change to a handler, or a second program with the same handlers. Either could apply messages twice or lose \
         them",
        "create them with `idem migrate --letters` or `idem schema --declarations`, and grant SELECT, INSERT, UPDATE and DELETE",
    ));
    Started {
        findings,
        is_recorded: false,
        former_routes: Vec::new(),
    }
}

/// Whether the database is known to have none of idem's tables. An error that a table does not exist is no proof, because
/// PostgreSQL says the same to a user who may not use its schema.
async fn is_new<DB: Backend>(pool: &Pool<DB>) -> Result<bool, Error> {
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let select = format!(
        "SELECT 1 FROM ({}) AS t WHERE name IN ('processed_messages', 'idem_declarations', 'idem_changes', 'idem_inbox')",
        DB::SYNTAX.tables.list
    );
    if !autonomous::run(&mut guard, &select).await?.rows.is_empty() {
        return Ok(false);
    }
    // MySQL's catalog leaves out the tables that the user may not read, but its error says that a right is missing.
    let probed = autonomous::run(&mut guard, &DECLARATIONS.probe()).await;
    Ok(matches!(probed, Err(Error::Letter(LetterError::NoTables(_)))))
}

fn in_new_database() -> Started {
    let finding = Finding::warning(
        "declaration",
        "the database has none of idem's tables, so there is nothing to compare the handlers with",
        "unless this is the first deploy, check the database's URL",
    );
    Started {
        findings: vec![finding],
        is_recorded: false,
        former_routes: Vec::new(),
    }
}

fn unchecked(why: &str) -> DeclareError {
    let what = format!("nothing could be checked, because {why}");
    let remedy = "check the database's URL, and grant SELECT on idem's tables";
    DeclareError::Refused(Refusal {
        report: Report::new(vec![Finding::error("declaration", what, remedy)]),
        changes: Vec::new(),
    })
}

/// The beginning of the reason of a pause that an adoption has made. The old namespace follows it.
pub(crate) const ADOPTED_FROM: &str = "adopted from ";

/// Builds the statements that move the pauses of an adopted address to the address `to`, except for the adoption's own.
fn end_adoption<DB: Backend>(from: &Address, to: &Address) -> [String; 3] {
    let [service, name, queue] = [&from.service, &from.name, &from.queue].map(|text| DB::SYNTAX.literal(text));
    let delete = format!("DELETE FROM idem_pauses WHERE service = {service} AND consumer = {name} AND queue = {queue}");
    [
        format!("{delete} AND reason LIKE '{ADOPTED_FROM}%'"),
        copy_pauses::<DB>(from, to),
        delete,
    ]
}

/// Builds the statement that copies the pauses of the address `from` to the address `to`. Existing pauses of `to` stay
/// unchanged.
pub(crate) fn copy_pauses<DB: Backend>(from: &Address, to: &Address) -> String {
    let sql = DB::SYNTAX;
    let constants = |address: &Address| [&address.service, &address.name, &address.queue].map(|text| sql.literal(text));
    let [service, name, queue] = constants(from);
    format!(
        "INSERT INTO idem_pauses (service, consumer, queue, handler, version, paused_at, actor, reason) \
         SELECT {}, p.handler, p.version, p.paused_at, p.actor, p.reason FROM idem_pauses AS p \
         WHERE p.service = {service} AND p.consumer = {name} AND p.queue = {queue} {} version = idem_pauses.version",
        constants(to).join(", "),
        (sql.or_update)("service, consumer, queue, handler"),
    )
}

/// Returns the namespaces that have recorded a route, for each consumer that has one.
///
/// # Errors
///
/// Fails if the database does.
pub async fn recorded_consumers<DB: Backend>(pool: &Pool<DB>) -> Result<BTreeMap<String, BTreeSet<String>>, Error> {
    let stored = Snapshot::read(&mut ConnectionGuard::acquire(pool).await?).await?;
    let mut consumers: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (consumer, record) in stored.unwrap_or_default().records {
        for entry in record.entries {
            if entry.declaration.route.is_some() {
                consumers.entry(consumer.clone()).or_default().insert(entry.namespace);
            }
        }
    }
    Ok(consumers)
}
