//! Warns if one sender reaches a handler under two names. Each event then has two ids, and takes effect twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use idem::Backend;
use idem::internal::{Pattern, split_sender};
use idem::operator::{Operator, Table};
use idem::retention::Handler as Declared;
use sqlx::Pool;
use tokio::sync::Mutex;
use tokio::time::timeout;

use crate::health::finding::Finding;
use crate::service::context::Context;

/// The name of the check, for `waive`.
pub(super) const CHECK: &str = "same-sender";

/// A handler's first messages are all looked up, and later ones once in this many.
const SAMPLE: u64 = 64;

/// The longest that a lookup may take, including the wait for those before it.
const PATIENCE: Duration = Duration::from_secs(10);

/// Watches one handler that gets the messages of several senders.
pub(super) struct TwinWatch<DB: Backend> {
    handler: &'static Declared,
    senders: BTreeSet<String>,
    messages: AtomicU64,
    /// Locked during a lookup, so that the lookups take one connection at most.
    operator: Mutex<Operator<DB>>,
}

impl<DB: Backend> TwinWatch<DB> {
    /// Returns `None` unless the patterns match several senders. `known` has those whose webhooks this process receives.
    pub(super) fn new(
        handler: &'static Declared,
        patterns: &[Pattern],
        known: Option<&BTreeSet<String>>,
        pool: &Pool<DB>,
    ) -> Option<Arc<Self>> {
        let known = known.into_iter().flatten();
        let mut senders = BTreeSet::new();
        for pattern in patterns {
            match split_sender(&pattern.text).0 {
                "" if pattern.text.starts_with(['*', '#', '>']) => senders.extend(known.clone().cloned()),
                "" => senders.extend(known.clone().find(|name| name.is_empty()).cloned()),
                name => senders.extend([name.to_owned()]),
            }
        }
        // A business key stops the second message.
        if senders.len() < 2 || handler.has_business_key {
            return None;
        }
        Some(Arc::new(Self {
            handler,
            senders,
            messages: AtomicU64::new(0),
            operator: Mutex::new(Operator::new(pool)),
        }))
    }

    /// Looks, in the background, for a claim of this message under another sender's name. The handler has committed, so of
    /// two processes that run both messages at once, at least one finds the other's.
    pub(super) fn note(self: &Arc<Self>, id: &str, context: &Arc<Context>) {
        let (sender, own_id) = split_sender(id);
        let number = self.messages.fetch_add(1, Relaxed);
        let is_sampled = number < SAMPLE || number.is_multiple_of(SAMPLE);
        // Different senders may well count in the same way.
        let is_number = own_id.bytes().all(|byte| byte.is_ascii_digit());
        if !is_sampled || is_number || !self.senders.contains(sender) {
            return;
        }

        let others = self.senders.iter().filter(|other| *other != sender);
        let ids: Vec<String> = others
            .map(|other| match other.as_str() {
                "" => own_id.to_owned(),
                name => format!("{name}:{own_id}"),
            })
            .collect();
        let watch = Arc::clone(self);
        let context = Arc::clone(context);
        let sender = sender.to_owned();
        tokio::spawn(timeout(PATIENCE, async move {
            let consumers = [watch.handler.consumer.to_owned()];
            let claims = watch
                .operator
                .lock()
                .await
                .find_among(Table::Plain, &consumers, &ids)
                .await;
            if let Some(twin) = claims.iter().flatten().next() {
                let finding = watch.finding([&sender, split_sender(&twin.key).0]);
                context.routes.warn(&context.monitor, finding);
            }
        }));
    }

    fn finding(&self, mut senders: [&str; 2]) -> Finding {
        senders.sort_unstable();
        let [one, other] = senders.map(|name| if name.is_empty() { "(unnamed)" } else { name });
        let what = format!(
            "`{}` has applied a message with the same id from the senders `{one}` and `{other}`. If these are the same \
             sender, each of its events takes effect twice",
            self.handler.name
        );
        let remedy = format!(
            "use only one webhook for each sender, with `Service::webhook_at` for several paths and `or_secret` for \
             several secrets. Then undo the messages that were applied twice. If these really are two senders, call \
             `waive(\"{CHECK}\")`"
        );
        Finding::warning(CHECK, what, &remedy)
    }
}
