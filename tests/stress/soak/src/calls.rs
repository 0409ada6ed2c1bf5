//! Watches deliveries with an effect until their result is stored. Only one that is interrupted before that may leave
//! its message uncertain.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use idem::Error;
use idem::effects::{EffectKey, Failed};

use crate::event::{GONE, tell};
use crate::handlers::{Delivered, Fault};
use crate::provider;

/// Shorter than many stops and outages, so that leases do run out.
pub(crate) const LEASE: Duration = Duration::from_secs(2);

/// The worker's side, for one delivery.
pub(crate) struct Watch {
    provider: SocketAddr,
    message: i64,
    began: Instant,
    has_lease: AtomicBool,
    is_open: AtomicBool,
}

impl Watch {
    pub(crate) fn open(provider: SocketAddr, message: i64) -> Self {
        tell(format_args!("open {message}"));
        Self {
            provider,
            message,
            began: Instant::now(),
            has_lease: AtomicBool::new(false),
            is_open: AtomicBool::new(true),
        }
    }

    pub(crate) async fn call(&self, key: Option<&EffectKey>) -> Result<i64, Failed> {
        self.has_lease.store(true, SeqCst);
        provider::charge(self.provider, self.message, key).await
    }

    /// The body runs, so the result is stored.
    pub(crate) fn stored(&self) {
        self.close(None);
    }

    pub(crate) fn end(&self, delivered: &Delivered) {
        let Err(Fault::Delivery(error)) = delivered else {
            return self.close(None);
        };
        let is_uncertain = delivered.as_ref().is_err_and(Fault::is_uncertain);
        if is_uncertain {
            tell(format_args!("uncertain {}", self.message));
        }
        self.close(match error {
            Error::EffectFailed { is_unknown, .. } => {
                self.has_lease.store(true, SeqCst);
                is_unknown.then_some("no answer")
            }
            _ if is_uncertain => self.has_lease.load(SeqCst).then_some("no answer"),
            // It has waited for another delivery's lease.
            Error::InFlight(source) if source.as_database_error().is_none() => None,
            _ => Some("database failed"),
        });
    }

    fn close(&self, interruption: Option<&str>) {
        if self.is_open.swap(false, SeqCst) {
            let is_late = self.has_lease.load(SeqCst) && self.began.elapsed() >= LEASE;
            let interruption = interruption.or(is_late.then_some("slower than its lease"));
            tell(format_args!(
                "closed {} {}",
                self.message,
                interruption.unwrap_or_default()
            ));
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.close(Some("delivery dropped"));
    }
}

/// The supervisor's side, for all of them. Messages are given by their numbers.
#[derive(Debug, Clone, Default)]
pub(crate) struct Watched {
    /// The message of each delivery.
    pub(crate) deliveries: Vec<i64>,
    /// What first interrupted a delivery of each message.
    pub(crate) interrupted: BTreeMap<i64, String>,
    /// The messages that a delivery reported as uncertain.
    pub(crate) uncertain: BTreeSet<i64>,
    /// By the worker's place.
    open: BTreeMap<usize, Vec<i64>>,
}

impl Watched {
    pub(crate) fn hear(&mut self, place: usize, line: &str) {
        let mut words = line.splitn(3, ' ');
        let open = self.open.entry(place).or_default();
        match (words.next(), words.next().and_then(|word| word.parse().ok())) {
            (Some("open"), Some(message)) => {
                self.deliveries.push(message);
                open.push(message);
            }
            (Some("closed"), Some(message)) => {
                if let Some(index) = open.iter().position(|open| *open == message) {
                    open.swap_remove(index);
                }
                if let Some(why) = words.next().filter(|why| !why.is_empty()) {
                    self.interrupted.entry(message).or_insert_with(|| why.to_owned());
                }
            }
            (Some("uncertain"), Some(message)) => {
                self.uncertain.insert(message);
            }
            (Some(GONE), _) => {
                for message in open.drain(..) {
                    self.interrupted
                        .entry(message)
                        .or_insert_with(|| "worker killed".to_owned());
                }
            }
            _ => {}
        }
    }
}
