//! Accepts changes to handlers, and gives handlers and the outbox to a namespace.

use std::collections::BTreeSet;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::backend::tables::BLOCKS;
use crate::declarations::declaration::Address;
use crate::declarations::hazard::is_change_name;
use crate::declarations::record::{OUTBOX, Owner, Record};
use crate::declarations::start::copy_pauses;
use crate::declarations::table::Stored;
use crate::error::step::Step;
use crate::history::entry::Action;
use crate::history::recorder::Subject;
use crate::operator::actions::Actions;
use crate::operator::actions::outcome::{ActionError, Applied, Disposition, Objection, ObjectionKind, changed, listed};
use crate::operator::actions::replicas::insert_pause;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::replicas::statements::name;
use crate::replicas::{self, Replicas};

/// What [`Actions::apply_adoption`] would change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AdoptionPlan {
    /// The new owner.
    pub namespace: String,
    /// The namespace that it takes over from. `None` if it only becomes the sole owner of what it already runs.
    pub from: Option<String>,
    /// The consumers of the handlers that it gets.
    pub handlers: Vec<String>,
    /// Whether it gets the outbox.
    pub has_outbox: bool,
}

impl AdoptionPlan {
    /// What follows from the adoption, in sentences for the operator.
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
        let mut sentences = vec![format!(
            "`{}` becomes the owner of {}. A program with another namespace is refused.",
            self.namespace,
            listed(&things)
        )];
        if let Some(from) = &self.from {
            sentences.push(format!(
                "The consumers of `{from}` start paused, because waiting messages, dead letters and calls may be the \
                 original's. Drop those, and then run `idem resume`."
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
    /// Accepts the changes with these names, which a refused start shows. A program with such a change then starts, and a
    /// shorter window takes effect with the pruner's next run. A change can be accepted before any program has tried it.
    ///
    /// The result has an item for each name, by its index. It objects to a name that is not of that form.
    pub async fn accept(&self, changes: &[String]) -> Result<Applied, ActionError> {
        if let Some(name) = changes.iter().find(|name| !is_change_name(name)) {
            let what = format!(
                "`{}` is not the name of a change",
                &name[..name.floor_char_boundary(100)]
            );
            let remedy = "copy it from the error of the refused start, as in `billing:3f9a1c2e7b40`";
            return Err(ObjectionKind::Invalid.because(what, remedy).into());
        }
        let recorder = self.recorder(Step::Declarations).await?;
        loop {
            let stored = self.stored().await?;
            let mut next = stored.clone();
            let mut applied = Applied::new(recorder.is_active);
            let mut subjects = Vec::new();
            for (index, name) in (0..).zip(changes) {
                if next.is_accepted(name) {
                    applied.items.push((index, Disposition::Already));
                } else {
                    applied.items.push((index, Disposition::Done));
                    subjects.push(Subject::named(name));
                }
                next.accept(name, &self.who);
            }
            let history = Vec::from_iter(recorder.statement(DB::SYNTAX, Action::Accept, &subjects));
            if stored.replace(&self.pool, &next, &history).await? {
                return Ok(applied);
            }
        }
    }

    /// Plans to make a namespace the owner of handlers and of the outbox.
    ///
    /// With `from`, it gets all that this other namespace has, as it should in a copy of a database. Without, it becomes the
    /// sole owner of what it has run here. If it has run nothing, and there is one confirmed owner, `from` is that one.
    ///
    /// With `from`, it objects while a process of either namespace is running, because the database is then no fresh copy.
    pub async fn plan_adoption(&self, namespace: &str, from: Option<&str>) -> Result<AdoptionPlan, ActionError> {
        let plan = plan(&self.stored().await?, namespace, from)?;
        self.replicas_unless_running(&plan).await?;
        Ok(plan)
    }

    /// Applies a plan of [`plan_adoption`](Self::plan_adoption), as a whole or not at all.
    pub async fn apply_adoption(&self, plan: &AdoptionPlan) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Declarations).await?;
        loop {
            let stored = self.stored().await?;
            if self::plan(&stored, &plan.namespace, plan.from.as_deref()).ok().as_ref() != Some(plan) {
                return Err(changed("record of declarations").into());
            }
            let mut next = stored.clone();
            let moves = give(plan, &mut next);
            let mut statements = Vec::new();
            if plan.from.is_some() {
                statements = self.pause_copied_work(plan, &moves).await?;
            }
            let subject = Subject::named(&name(&plan.namespace));
            statements.extend(recorder.statement(DB::SYNTAX, Action::Adopt, &[subject]));
            if stored.replace(&self.pool, &next, &statements).await? {
                return Ok(Applied::new(recorder.is_active));
            }
        }
    }

    async fn stored(&self) -> Result<Stored, ActionError> {
        let stored = Stored::read(&mut ConnectionGuard::of_pool(&self.pool).await?).await?;
        let what = "the tables `idem_declarations` and `idem_changes` are missing, or this user may not read them";
        let remedy = "create them with `idem migrate --letters`, or grant SELECT, INSERT, UPDATE and DELETE on them";
        Ok(stored.ok_or_else(|| ObjectionKind::Missing.because(what, remedy))?)
    }

    /// The reports of the namespace that the plan takes over from. `None` if there are no tables for reports and pauses.
    async fn replicas_unless_running(&self, plan: &AdoptionPlan) -> Result<Option<Replicas>, ActionError> {
        let (Some(from), Some(mut replicas)) = (&plan.from, Replicas::read_if_possible(&self.pool).await?) else {
            return Ok(None);
        };
        for namespace in [from, &plan.namespace] {
            if replicas
                .live()
                .any(|process| tenant_suffix(&process.service, namespace).is_some())
            {
                let what = format!("a process of `{namespace}` is running on this database");
                let remedy = "check that this is the copy, and stop that process; in a copy that was just made, try again in \
                    15 seconds";
                return Err(ObjectionKind::Conflict.because(what, remedy).into());
            }
        }
        replicas
            .processes
            .retain(|process| tenant_suffix(&process.service, from).is_some());
        Ok(Some(replicas))
    }

    /// The statements that pause the adopted consumers, forget the original's processes, and stop its events.
    async fn pause_copied_work(
        &self,
        plan: &AdoptionPlan,
        moves: &BTreeSet<(Address, Address)>,
    ) -> Result<Vec<String>, ActionError> {
        let sql = DB::SYNTAX;
        let mut statements = Vec::new();
        let why = format!("adopted from {}", plan.from.as_deref().unwrap_or_default());
        if let Some(replicas) = self.replicas_unless_running(plan).await? {
            let ids = replicas.processes.iter().map(|process| process.id);
            statements.push(format!("DELETE FROM idem_processes WHERE {}", one_of("id", ids)));
            for (from, to) in moves {
                statements.push(copy_pauses::<DB>(from, to));
                let address = replicas::Address::new(&to.service, &to.name, &to.queue);
                statements.push(insert_pause::<DB>(&address, None, &self.who, &why));
            }
            let services = moves.iter().map(|(from, _)| sql.text(&from.service));
            statements.push(format!("DELETE FROM idem_pauses WHERE {}", one_of("service", services)));
        } else if !moves.is_empty() {
            let what = "the copied work cannot be paused, because the table `idem_pauses` cannot be used";
            return Err(ObjectionKind::Missing
                .because(what, "run `idem migrate --letters`")
                .into());
        }
        let mut guard = ConnectionGuard::of_pool(&self.pool).await?;
        if plan.has_outbox && autonomous::exists(&mut guard, &BLOCKS).await? {
            // A block without a due time is a dead letter. These hold up no key, so the copy's own events are sent.
            statements.push(format!(
                "DELETE FROM idem_outbox_blocks; INSERT INTO idem_outbox_blocks (position, key_hash, error) \
                 SELECT position, key_hash, {} FROM outbox",
                sql.text(&format!("it was waiting when this database was {why}"))
            ));
        }
        Ok(statements)
    }
}

fn plan(stored: &Stored, namespace: &str, from: Option<&str>) -> Result<AdoptionPlan, Objection> {
    if namespace.is_empty() || from == Some(namespace) {
        let what = "the new namespace is empty, or the same as the old one";
        return Err(
            ObjectionKind::Invalid.because(what, "name the namespace that the program passes to `Service::new`")
        );
    }
    let known: BTreeSet<&str> = stored.records.values().flat_map(users).collect();
    let known = Vec::from_iter(known);
    let mut owners = stored.records.values().filter_map(|record| record.owner.as_ref());
    let is_confirmed = owners.all(|owner| owner.is_confirmed);
    let from = match (from, &known[..]) {
        (_, []) => {
            let what = "no namespace has recorded a handler or a relay here";
            return Err(ObjectionKind::Missing.because(what, "start the service; the first one becomes the owner"));
        }
        // An owner that is not confirmed may be a stranger who has merely started first.
        (None, [only]) if *only != namespace && is_confirmed => Some(*only),
        _ => from,
    };
    let source = from.unwrap_or(namespace);
    if !known.contains(&source) {
        let what = format!(
            "`{source}` has recorded nothing here; the namespaces are {}",
            listed(&known)
        );
        return Err(ObjectionKind::Missing.because(
            what,
            "start the service first; or, in a copy of a database, name the original with `--from`",
        ));
    }
    let used = stored
        .records
        .iter()
        .filter(|(_, record)| users(record).contains(&source));
    let mut handlers: Vec<String> = used.map(|(consumer, _)| consumer.clone()).collect();
    let has_outbox = handlers.iter().any(|name| name == OUTBOX);
    handlers.retain(|name| name != OUTBOX);
    Ok(AdoptionPlan {
        namespace: namespace.to_owned(),
        from: from.map(str::to_owned),
        handlers,
        has_outbox,
    })
}

/// The owner, and the namespaces that have started beside it.
fn users(record: &Record) -> Vec<&str> {
    let namespaces = record
        .owner
        .iter()
        .flat_map(|owner| owner.others.iter().chain([&owner.namespace]));
    namespaces.map(String::as_str).collect()
}

/// Rewrites the records for their new owner. Returns each address that has changed, with what it has become.
fn give(plan: &AdoptionPlan, stored: &mut Stored) -> BTreeSet<(Address, Address)> {
    let source = plan.from.as_deref().unwrap_or(&plan.namespace);
    let mut moves = BTreeSet::new();
    for record in stored.records.values_mut() {
        if users(record).contains(&source) {
            record.owner = Some(Owner::confirmed(&plan.namespace));
            record.entries.retain(|entry| entry.namespace == source);
        }
        for entry in record.entries.iter_mut().filter(|entry| entry.namespace == source) {
            entry.namespace.clone_from(&plan.namespace);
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

/// What follows the namespace in a service's name: nothing, or a slash and a tenant. `None` for another namespace.
fn tenant_suffix<'s>(service: &'s str, namespace: &str) -> Option<&'s str> {
    let suffix = service.strip_prefix(namespace)?;
    (suffix.is_empty() || suffix.starts_with('/')).then_some(suffix)
}
