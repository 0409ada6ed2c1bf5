//! The settings that bound a service's handlers: defaults for all of them, and a limit and a rate for one.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use idem::internal::ask_for_rate;
use idem::{Backend, Policy};
use sqlx::Pool;

use crate::delivery::entrance::Limit;
use crate::delivery::pace::Pace;
use crate::delivery::rate::Rate;
use crate::delivery::shared_rate::{Ask, SharedRate};
use crate::delivery::workload::Workload;
use crate::error::{Error, describe};
use crate::service::builder::Service;
use crate::service::handler::Handler;
use crate::service::quotas::Quota;
use crate::service::router::{Router, refusal_or};

impl<DB: Backend, S> Service<DB, S> {
    /// Cancels a call after this time, and rolls it back. That counts as a failed attempt. A handler's own `timeout`
    /// replaces this one, and so does that of a [`Consumer`](crate::Consumer). Default: no timeout.
    ///
    /// Startup warns if a handler's timeout is shorter than that of one of its providers. If you call a handler
    /// yourself, nothing enforces its `timeout`, so the first such call logs a warning. The same goes for `backoff`,
    /// unless your loop follows the verdict.
    pub fn timeout(mut self, time: Duration) -> Self {
        self.settings.quotas.timeout = Some(time);
        self
    }

    /// Sets the delays between attempts, and what counts as an outage. A handler's own `backoff` replaces the delays, and
    /// a [`Consumer`](crate::Consumer) keeps its own policy. Default: [`Policy::patient`] for the routes of
    /// [`on`](Self::on).
    ///
    /// Where retries wait in the inbox, a policy that sets no delays keeps the service's.
    ///
    /// ```
    /// use idem::Policy;
    /// use idem::prelude::*;
    ///
    /// fn report_new_errors(service: Service<Postgres>) -> Service<Postgres> {
    ///     let policy = Policy::new().on_new_group(|letter| eprintln!("{}: {}", letter.consumer, letter.error));
    ///     service.policy(&policy)
    /// }
    /// ```
    pub fn policy(mut self, policy: &Policy) -> Self {
        self.settings.quotas.policy = Some(policy.clone());
        self
    }

    /// Adds [`Policy::retry_unmarked_errors`] to the policy of each of the service's consumers. Only a
    /// [`Consumer`](crate::Consumer) whose retries wait at its broker needs this. All others already retry such errors.
    pub fn retry_unmarked_errors(mut self) -> Self {
        self.settings.quotas.retries_unmarked = true;
        self
    }

    /// Sets how many calls run at once in each process, for all handlers together: see
    /// [`Consumer::limit`](crate::Consumer::limit). Default: the pool's size less its [reserve](Self::reserve).
    ///
    /// With a limit of one, handlers do not take turns: calls start in the order in which their messages arrived. A
    /// call that waits for a retry, a pause or a rate still holds up no other key.
    ///
    /// A broker delivers in its own order. So while the limit has room, a slow handler's messages move to the inbox,
    /// and the consumer reads on. They may fill nine tenths of `Waiting::max_messages`, which leaves room for retries.
    /// A backlog stays at the broker, where it delays other handlers, if the consumer has no inbox, or if the handler
    /// takes batches or has `coalesce`. So do the messages behind a hung call with the same key.
    pub fn limit(mut self, calls: usize) -> Self {
        if calls == 0 {
            self.settings.quotas.refuse(NO_CALLS.to_owned());
        }
        self.settings.quotas.limit = Some(Limit::new(calls));
        self
    }

    /// Sets how many calls of this handler run at once in each process, on all its routes and in replays. For a handler
    /// that takes batches, each message counts as a call.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "exports", timeout = "10m", backoff = "1m..1h")]
    /// async fn export(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("INSERT INTO exports SELECT * FROM orders").execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// async fn run(pool: sqlx::PgPool) -> anyhow::Result<()> {
    ///     let service = Service::new(&pool, "shop")
    ///         .on("export.requested", export)
    ///         .limit_of(export, 2)
    ///         .rate_of(export, 10, Duration::from_mins(1));
    ///     Ok(service.run().await?)
    /// }
    /// ```
    ///
    /// The service does not start if the handler has no route.
    pub fn limit_of<H: Handler<DB, P, Kind>, P, Kind>(mut self, _handler: H, calls: usize) -> Self {
        if calls == 0 {
            self.settings.quotas.refuse(NO_CALLS.to_owned());
        }
        self.settings.quotas.change::<H>(|quota| quota.limit = Some(calls));
        self
    }

    /// Starts at most this many calls of this handler in each period, evenly spaced. Further attempts and replays count
    /// too, but duplicates do not. Each process has its own rate, unlike with [`shared_rate_of`](Self::shared_rate_of). See
    /// [`limit_of`](Self::limit_of) for an example.
    ///
    /// The service does not start if the handler has no route.
    pub fn rate_of<H: Handler<DB, P, Kind>, P, Kind>(mut self, _handler: H, calls: u32, period: Duration) -> Self {
        let rate = Some(Rate { starts: calls, period });
        self.settings.quotas.change::<H>(|quota| quota.rate = rate);
        self
    }

    /// Like [`rate_of`](Self::rate_of), for all processes together. Calls are admitted at this rate, however many
    /// replicas run or restart, and one of them can use the whole rate if the others are idle. Functions with the same
    /// `consumer` share one rate, if each has this setting.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "shipments")]
    /// async fn ship(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("INSERT INTO shipments DEFAULT VALUES").execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// fn shop(pool: &sqlx::PgPool) -> Service<Postgres> {
    ///     Service::new(pool, "shop").on("order.paid", ship).shared_rate_of(ship, 5, Duration::from_secs(1))
    /// }
    /// ```
    ///
    /// The processes take turns of up to a second, through a row in `idem_leases`. A call that waits holds no connection and no
    /// slot, and an idle handler sends nothing. While the database cannot be asked, no call starts, and the service is unhealthy.
    ///
    /// Calls take different times to reach a provider, so they are spread over a period that is 4% longer, by at most a second. A call is
    /// admitted before it claims its key. So after the database has stalled, the bodies of all calls that were admitted meanwhile
    /// begin at once, up to the handler's [limit](Self::limit_of). Handle the provider's refusals too.
    ///
    /// The service does not start if the handler has no route.
    pub fn shared_rate_of<H: Handler<DB, P, Kind>, P, Kind>(
        mut self,
        _handler: H,
        calls: u32,
        period: Duration,
    ) -> Self {
        let rate = Some(Rate { starts: calls, period });
        self.settings.quotas.change::<H>(|quota| quota.shared_rate = rate);
        self
    }

    /// Does not compile: a handler's timeout goes into its attribute.
    #[doc(hidden)]
    pub fn timeout_of(self, _handler: impl InAttribute, _time: Duration) -> Self {
        self
    }

    /// Does not compile: a handler's backoff goes into its attribute.
    #[doc(hidden)]
    pub fn backoff_of(self, _handler: impl InAttribute, _first: Duration, _longest: Duration) -> Self {
        self
    }

    /// Gives each handler its limit and rate, and gives the service's defaults to each consumer that has no such setting
    /// of its own. Fails if a setting cannot work, or is for a handler without a route.
    pub(super) fn apply_quotas(&mut self) -> Result<(), Error> {
        let quotas = &self.settings.quotas;
        if let Some(fault) = &quotas.fault {
            return Err(Error::Settings(fault.clone()));
        }

        // A handler has one workload, however many consumers call it.
        let mut workloads = HashMap::new();
        for quota in &quotas.of_handlers {
            let mut entries = self.routers.iter().flat_map(|router| &router.routes.entries);
            if !entries.any(|entry| entry.instance == quota.instance) {
                let name = quota.declared.name;
                let what =
                    format!("`{name}` has a limit or a rate, but no route; add one with `on`, or remove the setting");
                return Err(refusal_or(&self.routers, Error::Settings(what)));
            }
            let pace = pace_of(quota, &self.settings.pool)?;
            workloads.insert(quota.instance, Workload::new(quota.declared, quota.limit, pace));
        }
        for entry in self.routers.iter_mut().flat_map(|router| &mut router.routes.entries) {
            let workload = workloads.entry(entry.instance).or_insert(Arc::clone(&entry.workload));
            entry.workload = Arc::clone(workload);
        }

        for Router { consumer, routes, .. } in &mut self.routers {
            consumer.timeout = consumer.timeout.or(quotas.timeout);
            consumer.limit = consumer.limit.take().or_else(|| quotas.limit.clone());
            if let Some(policy) = &quotas.policy
                && !consumer.has_own_policy
            {
                consumer.set_policy(policy);
            }
            if quotas.retries_unmarked {
                consumer.policy = consumer.policy.clone().retry_unmarked_errors();
            }
            routes.timeout = consumer.timeout;
            routes.policy = consumer.policy.clone();
        }
        Ok(())
    }
}

/// Creates the pace for a handler's rates, if it has any.
fn pace_of<DB: Backend>(quota: &Quota, pool: &Pool<DB>) -> Result<Option<Pace>, Error> {
    let spacing = quota.rate.map(Rate::spacing).transpose()?;
    let Some(rate) = quota.shared_rate else {
        return Ok(spacing.map(Pace::new));
    };
    let pool = pool.clone();
    let consumer = quota.declared.consumer;
    let ask: Ask = Box::new(move |request| {
        let pool = pool.clone();
        Box::pin(async move {
            let answer = ask_for_rate(&pool, consumer, request).await;
            answer.map_err(|error| describe(&error))
        })
    });
    Ok(Some(Pace::shared(
        SharedRate::new(rate, ask)?,
        spacing.unwrap_or_default(),
    )))
}

const NO_CALLS: &str =
    "a limit of zero calls would never start one. Set a higher limit, or stop the handler with `idem pause`";

/// Nothing implements this. Its error says where a setting goes.
#[diagnostic::on_unimplemented(
    message = "a handler's timeout and backoff belong to its code, so they are not set on the service",
    label = "set it on this function",
    note = "write it beside `attempts`: `#[idempotent(.., timeout = \"30s\", backoff = \"1s..5m\")]`"
)]
pub trait InAttribute {}
