//! Compares a service's handlers and routes with those recorded in the database, which may refuse an unsafe change.

use std::collections::BTreeSet;

use idem::declarations::DeclareError;
use idem::doctor::{Finding, Severity};
use idem::internal::LeaseCheck;
use idem::internal::{Address, Program, Route, Source, Switch};
use idem::retention::{Handler as Declared, handlers};
use idem::{Backend, replicas};

use crate::error::Error;
use crate::overlap::overlap;
use crate::service::builder::{Events, Service, Settings};
use crate::service::envelope::Envelope;
use crate::service::lifecycle::Loops;
use crate::service::program::check_name;
use crate::service::router::Router;
use crate::service::routes::queue;
use crate::service::sender_retries::SenderRetries;
use crate::service::start::broker::check_orders;
use crate::service::start::judge::Judge;
use crate::service::waivers;

const FAILED_START: &str = "the service failed to start";

/// What startup found in the tables in which services record their handlers' keys and routes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RecordState {
    /// The tables cannot be used.
    Missing,
    /// The service recorded its handlers, and found no earlier record to compare them with.
    First,
    /// The service has compared its handlers with earlier records.
    Compared,
}

impl<DB: Backend, S> Service<DB, S> {
    /// Accepts a change to a handler that startup would otherwise refuse, or a shorter `retain`. The refusal shows the name
    /// to pass, and what can go wrong. See [deploying your changes](https://docs.rs/idem-sqlx/latest/idem/guide/deploying/index.html).
    ///
    /// The name stands for what the handlers have become, so it fits every environment, and accepts no other change. A rollback
    /// to the earlier declaration is accepted too. Once each environment has started with this call, you can remove it.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(service: Service<Postgres>) -> anyhow::Result<()> {
    /// // The name comes from the error with which the start was refused.
    /// let service = service.accept("billing:3f9a1c2e7b40");
    /// # Ok(())
    /// # }
    /// ```
    pub fn accept(mut self, change: impl Into<String>) -> Self {
        self.settings.accepted.push(change.into());
        self
    }

    /// Compares the service's handlers with what its database has recorded, as startup would, but starts nothing and writes
    /// nothing. A pipeline can use this to ask production before it deploys. It needs no right but SELECT. A web process's routes are
    /// judged as a worker's would be. It also compares each `retain` with the retries of the webhooks' senders. It asks no broker,
    /// so it cannot see a broker's settings, such as a delivery limit.
    ///
    /// ```
    /// # async fn example(service: idem::service::Service<sqlx::Sqlite>) -> Result<(), idem::consumer::Error> {
    /// if std::env::args().any(|argument| argument == "--check") {
    ///     for warning in service.check_declarations().await? {
    ///         eprintln!("{warning}");
    ///     }
    ///     return Ok(());
    /// }
    /// service.run().await
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Settings`] if startup would refuse a change, with the same text, or if the records cannot be read. A
    /// new database, which has none of idem's tables, passes with a warning.
    /// [`Error::Database`] if the database fails.
    pub fn check_declarations(&self) -> impl Future<Output = Result<Vec<Finding>, Error>> + Send + use<DB, S> {
        let program = waivers::check(&self.settings.waived, &self.settings.monitor)
            .and_then(|()| check_orders(&self.routers, &Judge::new(&self.settings)))
            .and_then(|()| program(&self.routers, &self.settings))
            .map(|program| (SenderRetries::new(&program, &self.settings), program));
        let pool = self.settings.pool.clone();
        async move {
            let (sender_retries, program) = program?;
            sender_retries.check().await?;
            compare(&program, &pool).await
        }
    }
}

/// Compares the program with the database's records as a start would, and writes nothing. Returns the warnings.
pub(super) async fn compare<DB: Backend>(program: &Program, pool: &sqlx::Pool<DB>) -> Result<Vec<Finding>, Error> {
    let checked = program.check(pool).await;
    let started = checked.map_err(|error| explain(error, "the service would fail to start, or cannot be checked"))?;
    Ok(started.findings)
}

/// Collects what the service declares: every handler in the binary, and the routes that lead to some of them.
pub(super) fn program<DB: Backend, S>(routers: &[Router<DB, S>], settings: &Settings<DB>) -> Result<Program, Error> {
    let service = settings.monitor.health().name;
    let mut program = Program::new(&settings.namespace, handlers().collect());
    let mut all = Vec::new();
    for router in routers {
        router.check()?;
        let senders = sender_names(router, settings);
        // A web process records the routes as a worker without webhooks has them, so that such a worker sees no change.
        let routed_senders = if settings.consumes { &senders } else { &BTreeSet::new() };
        let address = address_of(router, &service);
        all.extend(routes_of(router, &address, routed_senders));
        if settings.consumes {
            program.sources.push(Source {
                address,
                is_ordered: router.consumer.starts_ordered(),
                has_inbox: !router.consumer.waits_at_broker,
                has_chosen: router.has_chosen(),
            });
        }
        program.senders.insert(router.routes.name.clone(), senders);
        let ignored = router.routes.ignored.iter().map(|pattern| pattern.text.clone());
        program.ignored.extend(ignored);
    }
    // Tests start whichever routes they like.
    if !settings.settles {
        program.name = Some(check_name(&settings.program)?.to_owned());
    }
    program.version.clone_from(&settings.version);
    program.tenant = settings.tenant.as_ref().map(|tenant| tenant.name().to_owned());
    program.routes = Some(all);
    program.consumes = settings.consumes;
    program.overlap = overlap;
    program.relays = match settings.events {
        Events::Relay(_) => true,
        Events::Nobody => settings.own_inbox.is_some() && settings.consumes,
        Events::Elsewhere => false,
    };
    program.accepted.clone_from(&settings.accepted);
    program.waives_id_change = settings.waived.iter().any(|check| check == "id-change");
    Ok(program)
}

/// Compares the program's handlers with those recorded in the database, records them, and adds any warnings to the
/// service's health. Returns whether the tables could be used.
pub(super) async fn record<DB: Backend>(program: &Program, settings: &Settings<DB>) -> Result<bool, Error> {
    let started = program.start(&settings.pool).await;
    let started = started.map_err(|error| explain(error, FAILED_START))?;
    settings.routes.set_former_routes(started.former_routes);
    for finding in started.findings {
        let is_warning = finding.severity == Severity::Warning;
        settings.monitor.add_finding(finding.to_string(), is_warning);
    }
    Ok(started.is_recorded)
}

/// Returns the check that ends the service, with the error of a start, once its database belongs to another namespace.
pub(super) fn owner_check<DB: Backend>(program: Program, pool: &sqlx::Pool<DB>, loops: &mut Loops) -> LeaseCheck {
    let refuse = loops.refuser();
    program.owner_check(pool.clone(), move |error| refuse(explain(error, FAILED_START)))
}

fn explain(error: DeclareError, result: &str) -> Error {
    match error {
        DeclareError::Database(error) => Error::Database(error),
        refusal => Error::Settings(format!("{result}:\n{refusal}")),
    }
}

/// The names of the webhooks' senders whose messages this router gets. An unnamed sender has the empty name.
#[cfg(feature = "webhooks")]
fn sender_names<DB: Backend, S>(router: &Router<DB, S>, settings: &Settings<DB>) -> BTreeSet<String> {
    if router.consumer.inbox_pool.is_none() {
        return BTreeSet::new();
    }
    if router.is_own && !router.routes.entries.is_empty() {
        return settings.sender_names.clone();
    }
    let webhooks = crate::inbox::webhook::traffic::Traffic::all(&settings.pool);
    let same_inbox = webhooks.iter().filter(|route| route.inbox == router.routes.name);
    let mut names: BTreeSet<String> = same_inbox
        .map(|route| route.sender.clone().unwrap_or_default())
        .collect();
    // `check_declarations` does not mount the service's own webhooks.
    if router.is_own {
        names.extend(settings.sender_names.iter().cloned());
    }
    names
}

#[cfg(not(feature = "webhooks"))]
fn sender_names<DB: Backend, S>(_: &Router<DB, S>, _: &Settings<DB>) -> BTreeSet<String> {
    BTreeSet::new()
}

/// Builds the address with `replicas::Address`, which truncates long names. It then equals the address in the tables of running
/// processes and of pauses.
fn address_of<DB: Backend, S>(router: &Router<DB, S>, service: &str) -> Address {
    let address = replicas::Address::new(service, &router.routes.name, &queue(&router.consumer));
    Address {
        service: address.service,
        name: address.consumer,
        queue: address.queue,
    }
}

/// Describes each of a router's handlers and its route, in the form in which they are recorded.
fn routes_of<DB: Backend, S>(
    source: &Router<DB, S>,
    address: &Address,
    senders: &BTreeSet<String>,
) -> Vec<(&'static Declared, Route)> {
    let routes = &source.routes;
    let common = Route {
        address: address.clone(),
        id: routes.reader.id.stored_name(),
        switch: routes.reader.switch.as_ref().map(|switch| Switch {
            id: switch.id.stored_name(),
            from: switch.from,
        }),
        envelope: routes.envelope.map(|envelope| stored_name(envelope).to_owned()),
        patterns: Vec::new(),
    };
    let mut all = Vec::new();
    for function in routes.by_function() {
        let mut own = common.clone();
        own.patterns = function.patterns().cloned().collect();
        // A pattern that begins with a wildcard also matches webhook types such as `stripe:invoice.paid`, so record it
        // once more for each sender, as `stripe:#`. A sender's name is part of its messages' ids, so a later start has
        // to be able to see that it changed.
        for pattern in function
            .patterns()
            .filter(|pattern| pattern.starts_with(['*', '#', '>']))
        {
            let named = senders.iter().filter(|sender| !sender.is_empty());
            own.patterns.extend(named.map(|sender| format!("{sender}:{pattern}")));
        }
        all.push((function.declared, own));
    }
    all
}

/// The name under which an envelope is recorded in the database, with the handler's route. It must never change.
fn stored_name(envelope: Envelope) -> &'static str {
    match envelope {
        Envelope::Sns => "SNS",
        Envelope::CloudEvents => "CloudEvents",
        Envelope::MassTransit => "MassTransit",
    }
}
