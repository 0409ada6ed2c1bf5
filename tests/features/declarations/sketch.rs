//! Describes programs without compiling them, because one binary cannot link two versions of a handler.

use std::time::Duration;

use idem::__private::{EffectFacts, Handler};
use idem::internal::{Address, Program, Route, Switch};
use idem::retention::Retain;

/// A handler, as the attribute and a router would describe it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Sketch {
    pub(crate) consumer: String,
    pub(crate) function: String,
    crate_name: &'static str,
    allows_shared_consumer: bool,
    /// The type that has the handler as its method `handle`.
    method_of: Option<Receiver>,
    /// The parts of the normal form. A later one replaces an earlier one.
    parts: Vec<(&'static str, String)>,
    effects: Vec<(&'static str, &'static str, bool)>,
    windows: Vec<(&'static str, Retain)>,
    /// Without patterns, the handler is linked, but not routed.
    route: Route,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Receiver {
    Orders,
    Payouts,
}

/// The names of these two types end as those of the attribute's markers in two methods would.
mod orders {
    pub(super) mod handle {
        pub(crate) enum Marker {}
    }
}

mod payouts {
    pub(super) mod handle {
        pub(crate) enum Marker {}
    }
}

/// A handler for the type `paid`, whose function has the consumer's name.
pub(crate) fn handler(consumer: &str) -> Sketch {
    Sketch {
        consumer: consumer.to_owned(),
        function: consumer.to_owned(),
        crate_name: "shop",
        allows_shared_consumer: false,
        method_of: None,
        parts: vec![("key", "MessageId".to_owned()), ("body", consumer.to_owned())],
        effects: Vec::new(),
        windows: Vec::new(),
        route: Route {
            id: "producer".to_owned(),
            ..Route::default()
        },
    }
    .from("orders")
    .on("paid")
}

pub(crate) fn days(days: u64) -> Retain {
    Retain::For(Duration::from_hours(24 * days))
}

impl Sketch {
    pub(crate) fn with(mut self, part: &'static str, value: &str) -> Self {
        self.parts.retain(|(name, _)| *name != part);
        self.parts.push((part, value.to_owned()));
        self
    }

    pub(crate) fn named(mut self, function: &str) -> Self {
        function.clone_into(&mut self.function);
        self
    }

    pub(crate) fn method_of(mut self, receiver: Receiver) -> Self {
        self.method_of = Some(receiver);
        self.named("handle")
    }

    pub(crate) fn in_crate(mut self, name: &'static str) -> Self {
        self.crate_name = name;
        self
    }

    pub(crate) fn allow_shared_consumer(mut self) -> Self {
        self.allows_shared_consumer = true;
        self
    }

    pub(crate) fn effect(mut self, name: &'static str, provider: &'static str) -> Self {
        self.effects.push((name, provider, true));
        self
    }

    pub(crate) fn effect_without_ledger(mut self, name: &'static str) -> Self {
        self.effects.push((name, "STRIPE", false));
        self
    }

    pub(crate) fn window(mut self, argument: &'static str, window: Retain) -> Self {
        self.windows.push((argument, window));
        self
    }

    /// Sets the types, which spaces separate.
    pub(crate) fn on(mut self, types: &str) -> Self {
        self.route.patterns = types.split_whitespace().map(str::to_owned).collect();
        self
    }

    /// Sets the `Consumer`, whose queue has the same name.
    pub(crate) fn from(mut self, name: &str) -> Self {
        self.route.address = Address {
            service: String::new(),
            name: name.to_owned(),
            queue: format!("nats {name}"),
        };
        self
    }

    /// Sets the `Consumer` to the inbox with this name.
    pub(crate) fn inbox(mut self, name: &str) -> Self {
        self = self.from(name);
        self.route.address.queue = format!("idem_inbox {name}");
        self
    }

    pub(crate) fn id(mut self, id: &str) -> Self {
        id.clone_into(&mut self.route.id);
        self
    }

    pub(crate) fn envelope(mut self) -> Self {
        self.route.envelope = Some("SNS".to_owned());
        self
    }

    pub(crate) fn switch(mut self, from: i64) -> Self {
        let id = "envelope".to_owned();
        self.route.switch = Some(Switch { id, from });
        self.envelope()
    }

    fn register(&self) -> &'static Handler {
        let leak = |text: &str| -> &'static str { text.to_owned().leak() };
        let parts: Vec<_> = self.parts.iter().map(|(name, value)| (*name, leak(value))).collect();
        let window = Some(Duration::from_hours(24));
        let effects = self.effects.iter();
        let effects: Vec<_> = effects
            .map(|(name, provider, has_ledger)| EffectFacts::new(name, provider, window, *has_ledger))
            .collect();
        let mut handler = Handler::new(leak(&self.consumer), leak(&self.function), "")
            .normal_form(parts.leak())
            .effect_facts(effects.leak())
            .at(self.crate_name, "", 0);
        match self.method_of {
            Some(Receiver::Orders) => handler = handler.around::<orders::handle::Marker>(),
            Some(Receiver::Payouts) => handler = handler.around::<payouts::handle::Marker>(),
            None => {}
        }
        if self.allows_shared_consumer {
            handler = handler.allow_shared_consumer();
        }
        for (argument, window) in &self.windows {
            handler = match *argument {
                "retain" => handler.retain(*window),
                "business_retain" => handler.business_retain(*window),
                _ => handler.letter_retain(*window),
            };
        }
        Box::leak(Box::new(handler))
    }
}

/// A service in the namespace `production`.
pub(crate) fn service(handlers: &[Sketch]) -> Program {
    service_in("production", handlers)
}

pub(crate) fn service_in(namespace: &str, handlers: &[Sketch]) -> Program {
    let mut program = Program::new(namespace, handlers.iter().map(Sketch::register).collect());
    let mut routes = Vec::new();
    for (sketch, handler) in handlers.iter().zip(&program.handlers) {
        if !sketch.route.patterns.is_empty() {
            let mut route = sketch.route.clone();
            namespace.clone_into(&mut route.address.service);
            routes.push((*handler, route));
        }
    }
    program.routes = Some(routes);
    program
}

/// A program that calls `idem::declare`.
pub(crate) fn plain_program(handlers: &[Sketch]) -> Program {
    Program::new("production", handlers.iter().map(Sketch::register).collect())
}
