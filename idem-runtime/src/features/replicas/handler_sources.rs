//! Finds the sources of a handler, so that it can be paused on all of them.

use std::collections::{BTreeMap, BTreeSet};

use crate::features::replicas::pause::Address;
use crate::features::replicas::report::Consumer;
use crate::features::replicas::statements::name;
use crate::features::replicas::survey::Replicas;

/// Where one service's handler can get messages from, and where it is paused.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct HandlerSources {
    /// The sources on which the handler itself is paused. A pause of a whole source does not count, since it may end first.
    pub paused: BTreeSet<Address>,
    /// The other sources that any process has reported with the handler, whether or not it still runs.
    pub unpaused: BTreeSet<Address>,
}

impl Replicas {
    /// Whether the handler has sources, and is paused on each of them, alone or with the whole source.
    #[doc(hidden)]
    #[must_use]
    pub fn is_paused_everywhere(&self, handler: &str) -> bool {
        let is_paused_whole = |address: &Address| {
            let mut pauses = self.pauses.iter();
            pauses.any(|pause| pause.address == *address && pause.handler.is_none())
        };
        let services = self.sources_of(handler);
        let mut others = services.values().flat_map(|sources| &sources.unpaused);
        !services.is_empty() && others.all(is_paused_whole)
    }

    /// Whether other handlers may have to wait for this one while it is paused.
    #[doc(hidden)]
    #[must_use]
    pub fn may_wait_for(&self, handler: &str) -> bool {
        let consumers = self.processes.iter().flat_map(|process| &process.consumers);
        consumers.filter(|consumer| consumer.has_inbox).any(|consumer| {
            let mut all = consumer.handlers.iter();
            all.clone().any(|other| other.consumer != handler)
                && all.any(|own| own.consumer == handler && !own.is_lagging)
        })
    }

    /// Returns the sources of the handler with this `consumer`, for each service that has reported or paused it.
    #[doc(hidden)]
    #[must_use]
    pub fn sources_of(&self, handler: &str) -> BTreeMap<&str, HandlerSources> {
        let mut services: BTreeMap<&str, HandlerSources> = BTreeMap::new();
        let name = name(handler);
        for pause in self.pauses.iter().filter(|pause| pause.handler.as_ref() == Some(&name)) {
            let sources = services.entry(&pause.address.service).or_default();
            sources.paused.insert(pause.address.clone());
        }
        for process in &self.processes {
            let has_handler = |consumer: &&Consumer| consumer.handlers.iter().any(|own| own.consumer == handler);
            for consumer in process.consumers.iter().filter(has_handler) {
                let sources = services.entry(&process.service).or_default();
                let address = process.address(consumer);
                if !sources.paused.contains(&address) {
                    sources.unpaused.insert(address);
                }
            }
        }
        services
    }
}
