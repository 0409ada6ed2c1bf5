//! What a service's builder has been told about timeouts, limits and rates, until the service applies it at its start.

use std::any::TypeId;
use std::time::Duration;

use idem::Policy;
use idem::retention::Handler as Declared;

use crate::delivery::entrance::Limit;
use crate::delivery::rate::Rate;
use crate::service::handler::declared;

#[derive(Default)]
pub(super) struct Quotas {
    pub(super) timeout: Option<Duration>,
    pub(super) policy: Option<Policy>,
    pub(super) retries_unmarked: bool,
    pub(super) limit: Option<Limit>,
    pub(super) of_handlers: Vec<Quota>,
    /// The first setting that cannot work, which the start reports.
    pub(super) fault: Option<String>,
}

/// One handler's limit and rates.
pub(super) struct Quota {
    pub(super) declared: &'static Declared,
    pub(super) instance: TypeId,
    pub(super) limit: Option<usize>,
    pub(super) rate: Option<Rate>,
    pub(super) shared_rate: Option<Rate>,
}

impl Quotas {
    pub(super) fn refuse(&mut self, fault: String) {
        self.fault.get_or_insert(fault);
    }

    /// Changes the quota of the handler `H`.
    pub(super) fn change<H: 'static>(&mut self, change: impl FnOnce(&mut Quota)) {
        let instance = TypeId::of::<H>();
        let declared = match declared::<H>() {
            Ok(declared) => declared,
            Err(fault) => return self.refuse(fault),
        };
        let known = self.of_handlers.iter().position(|quota| quota.instance == instance);
        let index = known.unwrap_or_else(|| {
            self.of_handlers.push(Quota {
                declared,
                instance,
                limit: None,
                rate: None,
                shared_rate: None,
            });
            self.of_handlers.len() - 1
        });
        change(&mut self.of_handlers[index]);
    }
}
