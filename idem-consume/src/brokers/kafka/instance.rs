//! Keeps two consumers of one process from using the same `group.instance.id` in one group. Each consumer is a separate
//! group member, so the two would take turns at getting each other fenced by the broker.

use std::collections::BTreeSet;

use parking_lot::Mutex;

use super::connection::Settings;
use crate::error::Error;

static IN_USE: Mutex<BTreeSet<Instance>> = Mutex::new(BTreeSet::new());

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Instance {
    servers: String,
    group: String,
    id: String,
}

/// Reserves a consumer's `group.instance.id` in this process, from its first connection until the guard is dropped.
#[derive(Default)]
pub(super) struct InstanceGuard(Mutex<Option<Instance>>);

impl InstanceGuard {
    /// Reserves the id, or fails if another consumer has it. Does nothing if the settings have no id, or this guard
    /// already holds it.
    pub(super) fn acquire(&self, settings: &Settings) -> Result<(), Error> {
        let mut held = self.0.lock();
        if held.is_some() {
            return Ok(());
        }
        let Some(id) = settings.instance_id() else {
            return Ok(());
        };

        let instance = Instance {
            servers: settings.client.get("bootstrap.servers").unwrap_or_default().to_owned(),
            group: settings.group.clone(),
            id: id.to_owned(),
        };
        if !IN_USE.lock().insert(instance.clone()) {
            let Settings { group, topic, .. } = settings;
            return Err(Error::Settings(format!(
                "two Kafka consumers of this process have the `group.instance.id` `{id}` in the group `{group}`, so \
                 Kafka would fence one of them; give each its own, such as `{id}-{topic}`"
            )));
        }
        *held = Some(instance);
        Ok(())
    }
}

impl Drop for InstanceGuard {
    fn drop(&mut self) {
        if let Some(instance) = &*self.0.lock() {
            IN_USE.lock().remove(instance);
        }
    }
}
