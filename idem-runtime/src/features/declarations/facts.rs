//! Finds out what a change to a handler would put at risk: existing claims, calls to other systems whose outcome is
//! still open, waiting messages and running processes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::ledger::NOT_APPLIED;
use crate::backend::query::QueryResult;
use crate::backend::tables::{EFFECTS, INBOX_TABLE, LETTERS};
use crate::error::Error;
use crate::features::declarations::declaration::Address;
use crate::features::declarations::program::Program;
use crate::features::declarations::record::{RecordEntry, Role};
use crate::features::declarations::table::{Snapshot, failed};
use crate::features::health::thresholds::DEPLOY;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::recorded::decode;
use crate::registry::retain::Retain;

/// For how many milliseconds after its recorded start a process counts as running, although it has not yet written its
/// first heartbeat to `idem_processes`.
pub(super) const TIME_TO_REPORT: i64 = 15_000;

/// After this many minutes, which are 30 days, a message is taken not to come again, unless its handler's `retain` is a
/// longer time.
pub(super) const LONGEST_REDELIVERY: u16 = 30 * 24 * 60;

/// What the tables hold for each consumer, and which processes run. This decides whether an unsafe change has anything
/// to lose.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) with_claims: BTreeSet<String>,
    /// Of the consumers whose messages another handler is about to get, those whose claims are all so old that their
    /// messages cannot come again.
    pub(super) with_old_claims_only: BTreeSet<String>,
    /// The consumers with effect calls that happened or may have happened, and whose messages are not known to be
    /// processed.
    pub(super) with_effects: BTreeSet<String>,
    /// The consumers that have dead letters, or messages that wait for them in the inbox table.
    pub(super) with_waiting_work: BTreeSet<String>,
    /// The consumers that have messages waiting in the inbox table.
    pub(super) with_copies: BTreeSet<String>,
    /// The names of this service's `Consumer`s that have rows in the inbox.
    pub(super) with_inbox_rows: BTreeSet<String>,
    /// For each inbox that loses a route, the types of its messages.
    waiting_types: HashMap<String, BTreeMap<String, WaitingType>>,
    /// Whether any consumer has a claim.
    pub(super) has_any_claim: bool,
    pub(super) fleet: Fleet,
}

/// The messages of one type that wait in an inbox.
#[derive(Debug, Clone, Copy)]
pub(super) struct WaitingType {
    /// When the last one is due.
    pub(super) due: i64,
    /// The highest id of their rows.
    pub(super) last_row: i64,
}

/// The service processes on this database, according to the heartbeats that they write to `idem_processes`.
#[derive(Debug, Default)]
pub(super) struct Fleet {
    /// Whether the tables with the processes' heartbeats can be used. If not, nothing is known about running processes.
    pub(super) is_known: bool,
    processes: HashMap<i64, Liveness>,
    /// What each process routes, also those that have ended.
    pub(super) workers: Vec<Worker>,
    /// The handlers that workers of 0.1.9 have seen in another program.
    pub(super) foreign_handlers: BTreeSet<String>,
    /// The `Consumer`s of those processes.
    pub(super) readers: Vec<Reader>,
    /// The consumer name and the address of each handler in processes that started without recording their
    /// declarations.
    pub(super) undeclared: BTreeSet<(String, Address)>,
    /// Whether any process started without recording its declarations, even one that has no handlers.
    pub(super) has_undeclared: bool,
    /// The `Consumer`s that are paused, or have a handler that is.
    pub(super) paused: BTreeSet<Address>,
    /// For each service and inbox, the senders of the processes that run, or have run during this deploy.
    pub(super) senders: BTreeMap<(String, String), BTreeSet<String>>,
}

#[derive(Debug, Clone)]
pub(super) struct Worker {
    pub(super) role: Role,
    pub(super) is_running: bool,
    /// The routes for which the other workers store messages. A worker that has been replaced has none.
    pub(super) owed_routes: Vec<OwedRoute>,
}

/// One pattern of one of a worker's handlers.
#[derive(Debug, Clone)]
pub(super) struct OwedRoute {
    pub(super) address: Address,
    pub(super) consumer: String,
    pub(super) pattern: String,
}

/// One `Consumer` of one process.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) address: Address,
    pub(super) has_inbox: bool,
    pub(super) is_running: bool,
    /// The time since its process first reported.
    uptime: Duration,
    /// The time since its process last reported.
    pub(super) silence: Duration,
}

impl Reader {
    /// Whether it has run after the other started, and not been left behind by it for longer than a deploy takes.
    pub(super) fn is_restarting_beside(&self, other: &Self) -> bool {
        self.silence < other.uptime && self.silence < other.silence + DEPLOY
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Liveness {
    Live,
    /// The process stopped reporting recently. It may only be frozen, and come back.
    Missed,
    Gone,
}

impl Facts {
    /// Finds out what each consumer of the program and of the records has to lose: claims, unsettled effects and
    /// waiting messages. Also reads which processes are running (the `fleet`).
    ///
    /// Each lookup only asks an index whether a row exists, and counts nothing. Only a start that changes routes reads more.
    pub(super) async fn gather<DB: Backend>(
        pool: &Pool<DB>,
        program: &Program,
        stored: &Snapshot,
    ) -> Result<Self, Error> {
        let sql = DB::SYNTAX;
        let mut consumers: BTreeSet<&str> = program.handlers.iter().map(|handler| handler.consumer).collect();
        consumers.extend(stored.records.keys().map(String::as_str));

        // Builds one lookup for each consumer. `statements` joins lookups into one query, and `found` returns the names
        // of those that found a row.
        let for_consumers = |table: &str, condition: &str| -> Vec<Lookup<'_>> {
            let lookup = |name| Lookup {
                name,
                from: format!(
                    "{table} WHERE consumer = {} {condition} ORDER BY consumer",
                    sql.literal(name)
                ),
            };
            consumers.iter().copied().map(lookup).collect()
        };
        let mut facts = Self {
            fleet: Fleet::read(pool).await?,
            ..Self::default()
        };
        let mut guard = ConnectionGuard::acquire(pool).await?;

        facts.with_old_claims_only = displaced(program, stored);
        for table in claim_tables(&mut guard).await? {
            for consumer in facts.with_old_claims_only.clone() {
                let query = recent_claim::<DB>(table, &consumer, stored);
                if !autonomous::run(&mut guard, &query).await?.rows.is_empty() {
                    facts.with_old_claims_only.remove(&consumer);
                }
            }
            let lookups = for_consumers(table, "");
            let result = autonomous::run(&mut guard, &statements(&lookups)).await?;
            facts.with_claims.extend(found(&lookups, &result)?);
            let any = autonomous::run(&mut guard, &format!("SELECT 1 FROM {table} LIMIT 1")).await?;
            facts.has_any_claim |= !any.rows.is_empty();
        }

        // The other tables may be missing. Each entry has a table, its lookups, and the set that gets the names found.
        let is_unsettled = format!("AND applied = {NOT_APPLIED} AND state NOT IN ('rejected', 'declined')");
        let InboxLookups { copies, rows } = inbox_lookups::<DB>(program, stored);
        let optional = [
            (
                &EFFECTS,
                for_consumers(EFFECTS.name, &is_unsettled),
                &mut facts.with_effects,
            ),
            (&INBOX_TABLE, rows, &mut facts.with_inbox_rows),
            (&INBOX_TABLE, copies, &mut facts.with_copies),
        ];
        for (table, lookups, names) in optional {
            if let Some(result) = autonomous::run_if_possible(&mut guard, table, &statements(&lookups)).await? {
                names.extend(found(&lookups, &result)?);
            }
        }

        // Dead letters count as waiting work too.
        facts.with_waiting_work.clone_from(&facts.with_copies);
        let letters = for_consumers(LETTERS.name, "AND state <> 'archived'");
        if let Some(result) = autonomous::run_if_possible(&mut guard, &LETTERS, &statements(&letters)).await? {
            facts.with_waiting_work.extend(found(&letters, &result)?);
        }
        Ok(facts)
    }

    /// Reads which types wait in this inbox. That reads all its messages, so it is only done for one that loses a route.
    pub(super) async fn read_waiting_types<DB: Backend>(&mut self, pool: &Pool<DB>, inbox: &str) -> Result<(), Error> {
        // A delayed message counts as sent when it is due.
        let query = format!(
            "SELECT topic, max(sent_at), max(id) FROM idem_inbox WHERE queue = {} AND handler = '' \
             GROUP BY topic LIMIT 10000",
            DB::SYNTAX.literal(inbox)
        );
        let mut guard = ConnectionGuard::acquire(pool).await?;
        let types = self.waiting_types.entry(inbox.to_owned()).or_default();
        if let Some(result) = autonomous::run_if_possible(&mut guard, &INBOX_TABLE, &query).await? {
            for row in &result.rows {
                let waiting = WaitingType {
                    due: row.number(1).map_err(failed)?,
                    last_row: row.number(2).map_err(failed)?,
                };
                types.insert(row.text(0).map_err(failed)?, waiting);
            }
        }
        Ok(())
    }

    /// If this address is an inbox that loses a route, returns the types that wait there.
    pub(super) fn waiting_types(&self, address: &Address) -> impl Iterator<Item = (&str, WaitingType)> {
        let types = self.waiting_types.get(&address.name).into_iter().flatten();
        types.map(|(kind, waiting)| (kind.as_str(), *waiting))
    }
}

/// Lists the tables of claims, including the one that is partitioned by day if it exists.
pub(super) async fn claim_tables<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<Vec<&'static str>, Error> {
    let mut tables = vec!["processed_messages"];
    if let Some(find) = DB::FIND_CLAIMS_BY_DAY
        && !autonomous::run(guard, find).await?.rows.is_empty()
    {
        tables.push("processed_messages_by_day");
    }
    Ok(tables)
}

/// Returns the consumers that the program does not route, and whose types one of its handlers is about to get.
fn displaced(program: &Program, stored: &Snapshot) -> BTreeSet<String> {
    let recorded = |consumer: &str| {
        let entries = stored
            .records
            .get(consumer)
            .into_iter()
            .flat_map(|record| &record.entries);
        entries.flat_map(|entry| entry.declaration.patterns())
    };
    let mut new_patterns = Vec::new();
    for (handler, route) in program.routes.iter().flatten() {
        let is_new = |pattern: &&String| !recorded(handler.consumer).any(|known| known == *pattern);
        new_patterns.extend(route.patterns.iter().filter(is_new));
    }

    let owned = program.owned();
    let is_displaced = |consumer: &&String| {
        let is_taken = |old: &String| new_patterns.iter().any(|new| (program.overlap)(old, new));
        !owned.contains(consumer.as_str()) && recorded(consumer).any(is_taken)
    };
    stored.records.keys().filter(is_displaced).cloned().collect()
}

/// Builds the query for a claim of this consumer whose message may still come again.
fn recent_claim<DB: Backend>(table: &str, consumer: &str, stored: &Snapshot) -> String {
    let sql = DB::OPERATOR_SQL;
    let retain = stored.records.get(consumer).and_then(|record| record.windows.retain);
    let is_recent = match retain.map(decode) {
        Some(Retain::For(time)) if time.as_secs() / 60 > LONGEST_REDELIVERY.into() => {
            format!("{} < {}", (sql.age)("processed_at"), time.as_secs())
        }
        _ => format!("processed_at > {}", (sql.minutes_ago)(LONGEST_REDELIVERY)),
    };
    let consumer = DB::SYNTAX.literal(consumer);
    format!("SELECT 1 FROM {table} WHERE consumer = {consumer} AND {is_recent} LIMIT 1")
}

/// A query for whether a table has any row for the consumer or queue `name`.
struct Lookup<'n> {
    name: &'n str,
    /// The query's text after FROM.
    from: String,
}

/// The lookups that find waiting work in the inbox.
struct InboxLookups<'n> {
    /// Finds the messages that wait in the inbox for each recorded handler.
    copies: Vec<Lookup<'n>>,
    /// Finds this service's rows in the queue of each recorded `Consumer`. Another service may use the same name.
    rows: Vec<Lookup<'n>>,
}

/// Builds the queries that find out whether messages wait in the inbox.
fn inbox_lookups<'s, DB: Backend>(program: &Program, stored: &'s Snapshot) -> InboxLookups<'s> {
    let mut routes = BTreeSet::new();
    let mut own_routes = BTreeSet::new();
    for (consumer, record) in &stored.records {
        for entry in &record.entries {
            let Some(address) = entry.declaration.address() else {
                continue;
            };
            let queue = address.name.as_str();
            routes.insert((consumer.as_str(), queue));
            if entry.belongs_to(program) {
                own_routes.insert((consumer.as_str(), queue));
                // The rows for all handlers have the empty name.
                own_routes.extend(address.is_inbox().then_some(("", queue)));
            }
        }
    }
    // The ORDER BY forces the planner to use the index. Without it, the planner may scan the table in the hope of
    // finding a match early.
    let lookup = |name, handler, queue| Lookup {
        name,
        from: format!(
            "idem_inbox WHERE queue = {} AND handler = {} ORDER BY queue, handler, due_at",
            DB::SYNTAX.literal(queue),
            DB::SYNTAX.literal(handler)
        ),
    };
    let copies = routes.iter().map(|&(handler, queue)| lookup(handler, handler, queue));
    let rows = own_routes.iter().map(|&(handler, queue)| lookup(queue, handler, queue));
    InboxLookups {
        copies: copies.collect(),
        rows: rows.collect(),
    }
}

/// Joins the lookups into one multi-statement query, in which each lookup returns its own index if it finds a row. The
/// final `SELECT -1` keeps the query from being empty.
fn statements(lookups: &[Lookup<'_>]) -> String {
    let select = |(position, lookup): (usize, &Lookup<'_>)| format!("SELECT {position} FROM {} LIMIT 1; ", lookup.from);
    let selects: String = lookups.iter().enumerate().map(select).collect();
    format!("{selects}SELECT -1")
}

/// Returns the names of the lookups that found a row, from the result of [`statements`].
fn found(lookups: &[Lookup<'_>], result: &QueryResult) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for row in &result.rows {
        let position = usize::try_from(row.number(0).map_err(failed)?).ok();
        let lookup = position.and_then(|position| lookups.get(position));
        names.extend(lookup.map(|lookup| lookup.name.to_owned()));
    }
    Ok(names)
}

impl Fleet {
    /// Returns the ids of the entry's processes that are running.
    pub(super) fn live(&self, entry: &RecordEntry, now: i64) -> Vec<i64> {
        let ids = entry.processes.iter().copied();
        ids.filter(|id| self.liveness(*id, entry, now) == Liveness::Live)
            .collect()
    }

    /// Returns the ids of the entry's processes that are running, or that fell silent only recently and may come back.
    pub(super) fn remaining(&self, entry: &RecordEntry, now: i64) -> Vec<i64> {
        let ids = entry.processes.iter().copied();
        ids.filter(|id| self.liveness(*id, entry, now) != Liveness::Gone)
            .collect()
    }

    pub(super) fn has_reported(&self, id: i64) -> bool {
        self.processes.contains_key(&id)
    }

    fn liveness(&self, id: i64, entry: &RecordEntry, now: i64) -> Liveness {
        match self.processes.get(&id) {
            Some(liveness) => *liveness,
            None if now - entry.started_at < TIME_TO_REPORT => Liveness::Live,
            None => Liveness::Gone,
        }
    }

    /// Returns an empty fleet. Only a `Service` reports its processes, and every service enables the feature `outbox`.
    #[cfg(not(feature = "outbox"))]
    #[allow(clippy::unused_async, reason = "it stands in for the function below")]
    async fn read<DB: Backend>(_: &Pool<DB>) -> Result<Self, Error> {
        Ok(Self::default())
    }

    /// Reads which processes are running and which `Consumer`s are paused. Returns an empty fleet, with `is_known`
    /// false, if the tables of processes cannot be used.
    #[cfg(feature = "outbox")]
    async fn read<DB: Backend>(pool: &Pool<DB>) -> Result<Self, Error> {
        use crate::features::replicas::{self, Replicas};

        let Some(replicas) = Replicas::read_if_possible(pool).await? else {
            return Ok(Self::default());
        };
        let convert = |address: replicas::Address| Address {
            service: address.service,
            name: address.consumer,
            queue: address.queue,
        };
        let mut fleet = Self {
            is_known: true,
            ..Self::default()
        };
        for process in &replicas.processes {
            let liveness = if process.presence.is_live() {
                Liveness::Live
            } else if process.is_missed() {
                // It stopped reporting only recently, and may come back.
                Liveness::Missed
            } else {
                Liveness::Gone
            };
            fleet.processes.insert(process.id, liveness);
            if process.silence < DEPLOY {
                for (inbox, names) in &process.report.senders {
                    let key = (process.service.clone(), inbox.clone());
                    fleet.senders.entry(key).or_default().extend(names.iter().cloned());
                }
            }

            let mut routed = BTreeSet::new();
            let mut owed_routes = Vec::new();
            for consumer in &process.consumers {
                let address = convert(process.address(consumer));
                for handler in &consumer.handlers {
                    routed.insert((handler.consumer.clone(), address.clone()));
                    owed_routes.extend(handler.patterns.iter().map(|pattern| OwedRoute {
                        address: address.clone(),
                        consumer: handler.consumer.clone(),
                        pattern: pattern.clone(),
                    }));
                }
                fleet.readers.push(Reader {
                    address,
                    has_inbox: consumer.has_inbox,
                    is_running: process.presence.is_live(),
                    uptime: process.uptime,
                    silence: process.silence,
                });
            }

            if process.is_replaced(&replicas.processes) {
                owed_routes.clear();
            }

            // If a process started without recording its declarations, only its report tells which handlers it runs.
            if !process.report.is_declared {
                fleet.has_undeclared = true;
                fleet.undeclared.extend(routed.iter().cloned());
            }
            let foreign = process.report.evidence.foreign_routes.iter();
            fleet
                .foreign_handlers
                .extend(foreign.map(|route| route.handler.clone()));
            fleet.workers.push(Worker {
                role: Role {
                    program: process.report.program.clone(),
                    routed,
                    unrouted: process.report.unrouted.clone(),
                },
                is_running: process.presence.is_live(),
                owed_routes,
            });
        }
        fleet.paused = replicas
            .pauses
            .into_iter()
            .map(|pause| convert(pause.address))
            .collect();
        Ok(fleet)
    }
}
