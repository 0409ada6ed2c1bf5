//! Lets an operator choose which program (namespace) owns a handler or the outbox.

use std::collections::{BTreeMap, BTreeSet};

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::backend::tables::{BLOCKS, LETTERS};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::declarations::declaration::Address;
use crate::features::declarations::record::{ConsumerRecord, OUTBOX, Owner};
use crate::features::declarations::start::{ADOPTED_FROM, copy_pauses};
use crate::features::declarations::table::Snapshot;
use crate::features::history::entry::Action;
use crate::features::history::recorder::Subject;
use crate::features::replicas::statements::name;
use crate::features::replicas::{self, Replicas};
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Objection, ObjectionKind, changed, listed};
use crate::operating::operator::actions::replicas::insert_pause;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// Whether each running service, by its name, relays the outbox.
type Relays = BTreeMap<String, bool>;

/// What [`Actions::apply_adoption`] would change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdoptionPlan {
    /// The new owner.
    pub namespace: String,
    /// The namespace that the new owner takes over from. `None` if it only becomes the sole owner of what it already
    /// runs.
    pub from: Option<String>,
    /// The consumer names of the handlers that the new owner gets.
    pub handlers: Vec<String>,
    /// Whether the new owner gets the outbox.
    pub has_outbox: bool,
    /// The other namespaces that run one of these handlers, and that will be refused from then on.
    pub locked_out: Vec<String>,
    /// The other namespaces that relay the outbox too, if it stays shared for that reason.
    pub shares_outbox_with: Vec<String>,
}

impl AdoptionPlan {
    /// Describes what the adoption would do, in sentences for the operator.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let mut things: Vec<String> = self
            .handlers
            .iter()
            .map(|name| format!("the handler `{name}`"))
            .collect();
        if self.has_outbox {
            things.push("the outbox".to_owned());
        }
        let quoted = |names: &[String]| {
            let names: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
            listed(&names)
        };
        let mut sentences = Vec::new();
        if !things.is_empty() {
            sentences.push(format!(
                "`{}` becomes the owner of {}. A program with another namespace is refused.",
                self.namespace,
                listed(&things)
            ));
        }
        if !self.locked_out.is_empty() {
            sentences.push(format!(
                "This locks out {}, which will be refused at the next start.",
                quoted(&self.locked_out)
            ));
        }
        if !self.shares_outbox_with.is_empty() {
            sentences.push(format!(
                "The outbox stays shared with {}, so each of these namespaces still starts with a warning. To stop the \
                 warning, call `relay_elsewhere()` in the others, and run `idem adopt` again while they are running.",
                quoted(&self.shares_outbox_with)
            ));
        }
        if let Some(from) = &self.from {
            sentences.push(format!(
                "Waiting messages, dead letters and calls may belong to the original database, so no dead letter stays \
                 marked for replay. A source that is named after the namespace starts empty, and does not get the \
                 messages of `{from}`. All other sources start paused: drop their waiting work, and then run `idem \
                 resume`."
            ));
            if self.has_outbox {
                sentences.push(
                    "Waiting events become dead letters. Run `idem outbox drop` or `idem outbox retry` on them."
                        .to_owned(),
                );
            }
        }
        sentences
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans to make a namespace the owner of handlers and of the outbox.
    ///
    /// With `from`, the namespace gets everything that `from` owns, which is what a copy of a database needs. Without
    /// `from`, it becomes the sole owner of what it has run here, except for an outbox that other namespaces relay too.
    /// If it has run nothing, and there is exactly one confirmed owner, that owner is used as `from`.
    ///
    /// With `from`, it objects while a process of either namespace is running, because the database is then no fresh
    /// copy.
    pub async fn plan_adoption(&self, namespace: &str, from: Option<&str>) -> Result<AdoptionPlan, ActionError> {
        let relays = self.relays().await?;
        let plan = plan(&self.stored().await?, &relays, namespace, from)?;
        self.replicas_unless_running(&plan).await?;
        Ok(plan)
    }

    /// Applies a plan of [`plan_adoption`](Self::plan_adoption), as a whole or not at all.
    pub async fn apply_adoption(&self, plan: &AdoptionPlan) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Declarations).await?;
        loop {
            let stored = self.stored().await?;

            // Plan again from the stored declarations, and object if the result differs from what the operator
            // confirmed.
            let current = self::plan(&stored, &self.relays().await?, &plan.namespace, plan.from.as_deref());
            if current.ok().as_ref() != Some(plan) {
                return Err(changed("record of declarations").into());
            }

            // Give the records to the new namespace. `moves` has the old and the new address of each consumer.
            let mut next = stored.clone();
            let moves = give(plan, &mut next);

            // Adopting from another namespace means that this database is a copy, which must not repeat the original's
            // work.
            let mut statements = Vec::new();
            if plan.from.is_some() {
                statements = self.pause_copied_work(plan, &moves).await?;
            }
            let subject = Subject::named(&name(&plan.namespace));
            statements.extend(recorder.statement(DB::SYNTAX, Action::Adopt, &[subject]));

            // Write the records and run the statements in one transaction. If another process has changed the records
            // in the meantime, nothing is written, and the loop reads them again.
            if stored.replace(&self.pool, &next, &statements).await? {
                return Ok(Applied::new(recorder.is_active));
            }
        }
    }

    /// Whether this consumer's namespace was adopted, and nobody has paused or resumed the consumer since.
    #[doc(hidden)]
    pub async fn is_as_adopted(&self, address: &replicas::Address) -> Result<bool, Error> {
        let actions = [Action::Adopt, Action::Pause, Action::Resume].map(|action| DB::SYNTAX.literal(action.name()));
        let records = self.records(&one_of("action", actions), 1000).await?;
        let latest = records.into_iter().flatten().find(|record| {
            let subject = record.consumer.as_deref().unwrap_or_default();
            match record.action {
                Action::Adopt => tenant_suffix(&address.service, subject).is_some(),
                _ => subject == address.consumer,
            }
        });
        Ok(latest.is_some_and(|record| record.action == Action::Adopt))
    }

    /// Returns, for each service that is running, whether any of its processes relays the outbox.
    async fn relays(&self) -> Result<Relays, ActionError> {
        let replicas = Replicas::read_if_possible(&self.pool).await?.unwrap_or_default();
        let mut relays = Relays::new();
        for process in replicas.live() {
            let has_loop = |name: &str| process.report.parts.iter().any(|part| part.name == name);
            // Every service has a replayer. A process that reports none has not started its loops yet.
            if has_loop("replayer") {
                *relays.entry(process.service.clone()).or_default() |= has_loop("relay");
            }
        }
        Ok(relays)
    }

    /// Reads the running processes and the pauses, and objects if a process of the old or the new namespace is running.
    /// Returns `None` if the plan has no `from`, or the tables for processes and pauses are missing.
    async fn replicas_unless_running(&self, plan: &AdoptionPlan) -> Result<Option<Replicas>, ActionError> {
        let Some(mut replicas) = Replicas::read_if_possible(&self.pool).await? else {
            return Ok(None);
        };
        let Some(from) = &plan.from else {
            return Ok(None);
        };
        for namespace in [from, &plan.namespace] {
            if replicas
                .live()
                .any(|process| tenant_suffix(&process.service, namespace).is_some())
            {
                let what = format!("a process of `{namespace}` is running on this database");
                let remedy = "check that this database is the copy, and stop that process. If the copy was only just \
                    made, try again in 15 seconds";
                return Err(ObjectionKind::Conflict.because(what, remedy).into());
            }
        }

        // Return only the old namespace's processes, with or without a tenant after its name.
        replicas
            .processes
            .retain(|process| tenant_suffix(&process.service, from).is_some());
        Ok(Some(replicas))
    }

    /// Builds the statements that keep a copied database from repeating the original's work. They pause the adopted
    /// consumers, delete the rows of the original's processes, unmark the dead letters, and dead-letter the events that
    /// wait in the outbox.
    ///
    /// `moves` has the old and the new address of each adopted consumer.
    async fn pause_copied_work(
        &self,
        plan: &AdoptionPlan,
        moves: &BTreeSet<(Address, Address)>,
    ) -> Result<Vec<String>, ActionError> {
        let sql = DB::SYNTAX;
        let mut statements = Vec::new();
        let why = format!("{ADOPTED_FROM}{}", plan.from.as_deref().unwrap_or_default());
        if let Some(replicas) = self.replicas_unless_running(plan).await? {
            let ids = replicas.processes.iter().map(|process| process.id);
            statements.push(format!("DELETE FROM idem_processes WHERE {}", one_of("id", ids)));

            // Carry each consumer's pauses over to its new address, and also pause it as a whole.
            for (from, to) in moves {
                statements.push(copy_pauses::<DB>(from, to));
                let address = replicas::Address::new(&to.service, &to.name, &to.queue);
                statements.push(insert_pause::<DB>([&address], None, &self.who, (&why).into()));
            }
            let services = moves.iter().map(|(from, _)| sql.literal(&from.service));
            statements.push(format!("DELETE FROM idem_pauses WHERE {}", one_of("service", services)));
        } else if !moves.is_empty() {
            let what = "the copied work cannot be paused, because the table `idem_pauses` cannot be used";
            return Err(ObjectionKind::Missing
                .because(what, "run `idem migrate --letters`")
                .into());
        }
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        if autonomous::exists(&mut guard, &LETTERS).await? {
            // Letters of messages that reached no handler are stored under the name of their consumer.
            let names = plan.handlers.iter().chain(moves.iter().map(|(from, _)| &from.name));
            statements.push(format!(
                "UPDATE idem_dead_letters SET state = 'dead', revision = revision + 1 WHERE state = 'replay' AND {}",
                one_of("consumer", names.map(|name| sql.literal(name)))
            ));
        }
        if plan.has_outbox && autonomous::exists(&mut guard, &BLOCKS).await? {
            // Dead-letter every event that waits in the outbox, by giving it a row in `idem_outbox_blocks` without a
            // due time. These rows hold up no ordering key, so events that are published later in this copy of the
            // database are still sent.
            statements.push(format!(
                "DELETE FROM idem_outbox_blocks; INSERT INTO idem_outbox_blocks (position, key_hash, error) \
                 SELECT position, key_hash, {} FROM outbox",
                sql.literal(&format!("it was waiting when this database was {why}"))
            ));
        }
        Ok(statements)
    }
}

/// Finds the handlers and the outbox that `namespace` would get, or objects to the adoption.
fn plan(stored: &Snapshot, relays: &Relays, namespace: &str, from: Option<&str>) -> Result<AdoptionPlan, Objection> {
    if namespace.is_empty() || from == Some(namespace) {
        let what = "the new namespace is empty, or the same as the old one";
        return Err(
            ObjectionKind::Invalid.because(what, "name the namespace that the program passes to `Service::new`")
        );
    }

    // List the namespaces that own or use a handler or the outbox.
    let known: BTreeSet<&str> = stored.records.values().flat_map(users).collect();
    let known = Vec::from_iter(known);
    let mut owners = stored.records.values().filter_map(|record| record.owner.as_ref());
    let is_confirmed = owners.all(|owner| owner.is_confirmed);
    let from = match (from, &known[..]) {
        (_, []) => {
            let what = "no service has recorded a handler or a relay in this database, so there is nothing to adopt";
            return Err(ObjectionKind::Missing.because(
                what,
                "start the service. The first namespace that starts becomes the owner",
            ));
        }
        // If the operator gave no `from` and there is only one other namespace, adopt from that one, but only if it is
        // confirmed as the owner. An unconfirmed owner may be an unrelated service that happened to start first.
        (None, [only]) if *only != namespace && is_confirmed => Some(*only),
        _ => from,
    };

    // Without another namespace to adopt from, `namespace` becomes the owner of what it already uses.
    let source = from.unwrap_or(namespace);
    if !known.contains(&source) {
        let what = format!(
            "`{source}` has recorded nothing in this database. The known namespaces are {}",
            listed(&known)
        );
        return Err(ObjectionKind::Missing.because(
            what,
            "start the service first; or, if this database is a copy, name the original's namespace with `--from`",
        ));
    }

    // The outbox has a record like a handler's, under the name `OUTBOX`.
    let used = stored
        .records
        .iter()
        .filter(|(_, record)| users(record).contains(&source));
    let mut plan = AdoptionPlan {
        namespace: namespace.to_owned(),
        from: from.map(str::to_owned),
        handlers: Vec::new(),
        has_outbox: false,
        locked_out: Vec::new(),
        shares_outbox_with: Vec::new(),
    };
    let others = |record| {
        users(record)
            .into_iter()
            .filter(|user| ![source, namespace].contains(user))
    };
    let mut locked_out = BTreeSet::new();
    let mut outbox = None;
    for (name, record) in used {
        if name == OUTBOX {
            outbox = Some(record);
        } else {
            plan.handlers.push(name.clone());
            locked_out.extend(others(record));
        }
    }

    // Several services may relay one outbox to the same destination. Each confirms its own handlers without `from`,
    // which must not lock the others out.
    if let Some(outbox) = outbox {
        let mut sharers = other_relays(&users(outbox), others(outbox), relays);
        sharers.retain(|sharer| !locked_out.contains(sharer));
        let is_confirmed = outbox.owner.as_ref().is_some_and(|owner| owner.is_confirmed);
        if from.is_none() && !is_confirmed && !sharers.is_empty() {
            plan.shares_outbox_with = sharers.into_iter().map(str::to_owned).collect();
        } else {
            plan.has_outbox = true;
            locked_out.extend(others(outbox).filter(|other| sharers.contains(other)));
        }
    }
    plan.locked_out = locked_out.into_iter().map(str::to_owned).collect();
    Ok(plan)
}

/// Returns the other namespaces that relay the outbox: those of `others` that are not now running without a relay, and
/// those that run with one but are not among the `recorded`, because their release is older than the records.
fn other_relays<'a>(recorded: &[&str], others: impl Iterator<Item = &'a str>, relays: &'a Relays) -> BTreeSet<&'a str> {
    let is_of = |service: &str, namespace: &str| tenant_suffix(service, namespace).is_some();
    let may_relay = |namespace: &&str| {
        let mut running = relays
            .iter()
            .filter(|(service, _)| is_of(service, namespace))
            .peekable();
        running.peek().is_none() || running.any(|(_, has_relay)| *has_relay)
    };
    let mut found: BTreeSet<&str> = others.filter(may_relay).collect();
    for (service, has_relay) in relays {
        if *has_relay && !recorded.iter().any(|namespace| is_of(service, namespace)) {
            found.insert(service);
        }
    }
    found
}

/// Returns the namespaces that use a handler or the outbox: its owner, and those that started despite the warning that
/// it has another owner.
fn users(record: &ConsumerRecord) -> Vec<&str> {
    let namespaces = record
        .owner
        .iter()
        .flat_map(|owner| owner.others.iter().chain([&owner.namespace]));
    namespaces.map(String::as_str).collect()
}

/// Rewrites the stored declarations so that the plan's namespace owns what the old one used. Returns the old and the
/// new address of each consumer that it moved.
fn give(plan: &AdoptionPlan, stored: &mut Snapshot) -> BTreeSet<(Address, Address)> {
    let source = plan.from.as_deref().unwrap_or(&plan.namespace);
    let mut moves = BTreeSet::new();
    for (consumer, record) in &mut stored.records {
        // Take over the records of the plan, and drop what other namespaces declared in them.
        if plan.handlers.contains(consumer) || consumer == OUTBOX && plan.has_outbox {
            record.owner = Some(Owner::confirmed(&plan.namespace));
            record.entries.retain(|entry| entry.namespace == source);
        }

        for senders in record.senders.iter_mut().filter(|senders| senders.namespace == source) {
            senders.namespace.clone_from(&plan.namespace);
        }

        // Rename the namespace in its declarations and in their routes. A service's name may end in a tenant, which
        // stays.
        for entry in record.entries.iter_mut().filter(|entry| entry.namespace == source) {
            entry.namespace.clone_from(&plan.namespace);
            entry.adopted_from = entry.adopted_from.take().or_else(|| plan.from.clone());
            let Some(route) = &mut entry.declaration.route else {
                continue;
            };
            let before = route.address.clone();
            let tenant = tenant_suffix(&before.service, source).unwrap_or_default();
            route.address.service = name(&format!("{}{tenant}", plan.namespace));
            moves.insert((before, route.address.clone()));
        }
    }
    moves
}

/// Returns what follows `namespace` in a service's name: an empty text, or a slash and a tenant. Returns `None` if the
/// service belongs to another namespace.
fn tenant_suffix<'s>(service: &'s str, namespace: &str) -> Option<&'s str> {
    let suffix = service.strip_prefix(namespace)?;
    if suffix.is_empty() || suffix.starts_with('/') {
        Some(suffix)
    } else {
        None
    }
}
