//! Checks a consumer's broker before its loop runs.

use idem::Backend;
use idem::doctor::Severity;
use idem::retention::Handler as Declared;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::OnceCell;

use crate::consumer::hazards::unordered_queue;
use crate::consumer::run::Runner;
use crate::consumer::{doctor, examine};
use crate::error::{Error, describe};
use crate::log::start_error;
use crate::service::id_change::IdChange;
use crate::service::lifecycle::LoopError;
use crate::service::router::Router;
use crate::service::start::judge::{Judge, at_start};

/// How long the start waits for all brokers to pass their checks, before the other parts run without a slow one.
pub(in crate::service) const BROKERS_TIMEOUT: Duration = Duration::from_secs(10);

/// Refuses an order that a router's queue cannot keep. This contacts no server, so nothing has been created yet.
pub(in crate::service) fn check_orders<DB: Backend, S>(routers: &[Router<DB, S>], judge: &Judge) -> Result<(), Error> {
    let find = |router: &Router<DB, S>| {
        // The check before a deploy comes before the routers get their default inboxes.
        let consumer = &router.consumer;
        let order = if consumer.waits_at_broker {
            consumer.reader.order.clone()
        } else {
            consumer.order_with_inbox()
        };
        unordered_queue(&router.routes.name, &consumer.reader.id, &order, &*consumer.broker)
    };
    let findings = routers.iter().filter_map(find).map(|mut finding| {
        finding.severity = Severity::Error;
        (finding.check, finding.severity, finding)
    });
    judge.judge(findings)
}

/// A consumer's loop, and the checks of its broker that have to pass before it runs.
pub(in crate::service) struct CheckedLoop<DB: Backend> {
    pub(in crate::service) runner: Runner<DB>,
    handlers: Vec<&'static Declared>,
    judge: Judge,
    declared: OnceCell<()>,
    checked: OnceCell<()>,
}

impl<DB: Backend> CheckedLoop<DB> {
    pub(in crate::service) fn new(runner: Runner<DB>, handlers: Vec<&'static Declared>, judge: Judge) -> Self {
        Self {
            runner,
            handlers,
            judge,
            declared: OnceCell::new(),
            checked: OnceCell::new(),
        }
    }

    pub(super) fn id_changes(&self) -> impl Iterator<Item = IdChange> {
        let name = &self.runner.shared.settlement.status.consumer;
        self.handlers
            .iter()
            .filter_map(|handler| IdChange::new(name, &self.runner.reader, handler.consumer))
    }

    /// Compares the broker's settings with the handlers', unless that has passed already.
    pub(in crate::service) async fn check(&self) -> Result<(), LoopError> {
        self.checked.get_or_try_init(|| self.examine()).await?;
        Ok(())
    }

    /// Like [`check`](Self::check), but passes if the queue would have to be declared first.
    pub(super) async fn check_without_declaring(&self) -> Result<(), LoopError> {
        if self.read_settings().await.is_ok_and(|info| !info.is_undeclared) {
            self.check().await?;
        }
        Ok(())
    }

    async fn read_settings(&self) -> Result<doctor::RedeliveryInfo, Error> {
        let runner = &self.runner;
        let name = &runner.shared.settlement.status.consumer;
        examine(name, &*runner.broker, &runner.reader, runner.is_ordered.load(Relaxed)).await
    }

    /// Reads the broker's settings, and compares them with the handlers'. Fails on a finding that is an error and is
    /// not waived, and shows the others in the health.
    async fn examine(&self) -> Result<(), Error> {
        let shared = &self.runner.shared;
        let name = &shared.settlement.status.consumer;
        let mut info = self.read_settings().await;
        if !info.as_ref().is_ok_and(|info| !info.is_undeclared) {
            // Show now why the broker is unreachable, because the next step may wait long for it.
            if let Err(error @ Error::Broker { .. }) = &info {
                shared.settlement.status.note_error(describe(error));
            }

            // The queue may not exist yet, so declare it and examine it again. Declare it only once, even if this check
            // is retried: declaring opens and closes a connection, and the broker counts a delivery for each message
            // that it had prefetched.
            self.declared.get_or_try_init(|| self.runner.declare()).await?;
            info = self.read_settings().await;
        }

        // If the settings cannot be read, fail, unless the user has waived this check.
        let info = match info {
            Err(error) if self.judge.waives("broker") => {
                self.judge.monitor.add_finding(start_error(&error), false);
                return Ok(());
            }
            Err(Error::Broker { action, source }) => {
                let action = format!("{action} (to start anyway: `waive(\"broker\")`)");
                return Err(Error::Broker { action, source });
            }
            info => info?,
        };
        if info.allows_handovers {
            self.runner.handovers.allow();
        }

        // One handler's retry redelivers the message to all, so the comparison needs the highest `attempts` among them.
        let attempts = self
            .handlers
            .iter()
            .map(|handler| handler.attempts.unwrap_or(shared.policy.bounds().0));
        let findings = doctor::findings(name, &self.handlers, attempts.max().unwrap_or(0), &shared.policy, &info);
        self.judge.judge(
            findings
                .iter()
                .map(|finding| (finding.check, at_start(finding.severity, finding.is_past), finding)),
        )
    }
}
