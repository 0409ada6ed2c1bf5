//! Describes the handlers of a starting program, for the comparison with those recorded in the database.

use std::collections::{BTreeMap, BTreeSet};

use crate::features::declarations::declaration::{Address, Declaration, Route, normal_form_part};
use crate::features::declarations::record::Role;
use crate::registry::Handler;
use crate::util::sort::{sort_by, sort_by_key};

/// A program's handlers, routes and settings. A `Service` and [`declare`](crate::declare()) fill this in.
#[derive(Debug, Clone)]
pub struct Program {
    /// The deployment's name.
    pub namespace: String,
    /// The name under which the workers of one program count as its versions. Without one, no roles are compared.
    pub name: Option<String>,
    /// The name of the pool's tenant.
    pub tenant: Option<String>,
    /// Every handler that is linked. One binary may have several roles, each of which routes only some.
    pub handlers: Vec<&'static Handler>,
    /// The handlers that are routed, once for each `Consumer`. `None` for a program that is not a service.
    pub routes: Option<Vec<(&'static Handler, Route)>>,
    /// The `Consumer`s that the process runs.
    pub sources: Vec<Source>,
    /// Whether the process runs its routes. A web process only declares them.
    pub consumes: bool,
    /// Tells whether some message type matches both of two patterns.
    pub overlap: fn(&str, &str) -> bool,
    /// Whether the program sends the outbox's events.
    pub relays: bool,
    /// The names of the changes that the program's code accepts.
    pub accepted: Vec<String>,
    /// Whether the program waives the check `id-change`.
    pub waives_id_change: bool,
    /// The id under which the process is going to report.
    pub process: Option<i64>,
    /// The version that the program has given itself.
    pub version: Option<String>,
    /// For each inbox, the names of the senders whose webhooks this program receives. An unnamed one has the empty name.
    pub senders: BTreeMap<String, BTreeSet<String>>,
    /// The patterns that the program has given to `ignore`.
    pub ignored: BTreeSet<String>,
}

/// A `Consumer` of the starting program.
#[derive(Debug, Clone)]
pub struct Source {
    /// Its name and its queue.
    pub address: Address,
    /// Whether it keeps an order.
    pub is_ordered: bool,
    /// Whether its failed messages wait in the inbox.
    pub has_inbox: bool,
    /// Whether the program says so, and does not leave it to the default.
    pub has_chosen: bool,
}

/// A declaration of the starting program, with its consumer's name.
pub(super) struct NewDeclaration {
    pub(super) consumer: &'static str,
    pub(super) declaration: Declaration,
    /// A hash of the body that formatting does not change.
    pub(super) shape: String,
    /// The name of the type that `Json` stands for in the keys, if it is known.
    pub(super) payload_type: Option<&'static str>,
}

impl Program {
    /// Describes a program that has these handlers, and no routes.
    #[must_use]
    pub fn new(namespace: &str, handlers: Vec<&'static Handler>) -> Self {
        Self {
            namespace: namespace.to_owned(),
            name: None,
            tenant: None,
            handlers,
            routes: None,
            sources: Vec::new(),
            consumes: true,
            overlap: |one, other| one == other,
            relays: false,
            accepted: Vec::new(),
            waives_id_change: false,
            process: None,
            version: None,
            senders: BTreeMap::new(),
            ignored: BTreeSet::new(),
        }
    }

    /// Returns a declaration for each route, and one for each handler that has no route.
    pub(super) fn declarations(&self) -> Vec<NewDeclaration> {
        let declare = |handler: &'static Handler, route: Option<Route>| {
            let declaration = Declaration::new(handler, self.tenant.as_deref(), route);
            let part = |name| normal_form_part(handler, name);
            NewDeclaration {
                consumer: handler.consumer,
                shape: part("shape").unwrap_or(&declaration.body).to_owned(),
                payload_type: part("payload_type").or(part("message_type")),
                declaration,
            }
        };
        let routes = self.routes.as_deref().unwrap_or_default();
        let mut all = Vec::new();
        for (handler, route) in routes {
            let mut route = route.clone();
            sort_by(&mut route.patterns, Ord::cmp);
            all.push(declare(handler, Some(route)));
        }
        for handler in &self.handlers {
            if !routes.iter().any(|(routed, _)| std::ptr::eq(*routed, *handler)) {
                all.push(declare(handler, None));
            }
        }
        // Sort the declarations, because the order in which handlers are linked differs between builds.
        sort_by_key(&mut all, |declared| {
            (declared.consumer, declared.declaration.function.clone())
        });
        all
    }

    /// Returns the consumers for which the program receives messages. For a service, that excludes handlers that it
    /// links but does not route.
    pub(super) fn owned(&self) -> BTreeSet<&'static str> {
        match &self.routes {
            Some(routes) => routes.iter().map(|(handler, _)| handler.consumer).collect(),
            None => self.handlers.iter().map(|handler| handler.consumer).collect(),
        }
    }

    /// Returns the consumers of the handlers that the program contains, but does not route.
    #[must_use]
    pub fn unrouted(&self) -> BTreeSet<String> {
        let routed = self.owned();
        let all = self.handlers.iter().map(|handler| handler.consumer);
        all.filter(|name| !routed.contains(name)).map(str::to_owned).collect()
    }

    /// Returns `None` unless the program is a worker with a name.
    pub(super) fn role(&self) -> Option<Role> {
        if !self.consumes {
            return None;
        }
        let all = self.routes.iter().flatten();
        let routed = all.map(|(handler, route)| (handler.consumer.to_owned(), route.address.clone()));
        Some(Role {
            program: Some(self.name.clone()?),
            routed: routed.collect(),
            unrouted: self.unrouted(),
        })
    }

    /// The senders whose webhooks reach this address through this program.
    pub(super) fn senders_at(&self, address: &Address) -> BTreeSet<String> {
        self.senders.get(&address.name).cloned().unwrap_or_default()
    }

    pub(super) fn addresses(&self) -> BTreeSet<&Address> {
        self.routes.iter().flatten().map(|(_, route)| &route.address).collect()
    }
}
