//! Finds out when two handlers that share a consumer by accident have both been called on one table of claims. Each would
//! skip the other's messages, so their duplicates become errors.
//!
//! A service finds such handlers at startup, among its routes. This is for those that a program calls by itself.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::shared_by_pool;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::operating::doctor::program::handlers_that_share;
use crate::protocol::source::Connecting;
use crate::protocol::stores::Store;
use crate::registry::{Handler, calls, handlers};

/// A table of claims, with its database's name.
type Table = (&'static str, Store);

/// The handlers that have been called on each table, if the program has another with the same consumer.
static CALLED: Mutex<BTreeMap<Table, Vec<&Handler>>> = Mutex::new(BTreeMap::new());

/// The place of one handler in the source.
pub struct Site {
    consumer: &'static str,
    name: &'static str,
    file: &'static str,
    line: u32,
    is_called_without_service: AtomicBool,
    /// The handler, if it shares its consumer by accident.
    sharing: OnceLock<Option<&'static Handler>>,
}

/// Declares a handler's [`Site`]. A macro is needed so that the file and line are those of the user's attribute.
#[doc(hidden)]
#[macro_export]
macro_rules! __site {
    ($consumer:literal, $name:literal) => {{
        static SITE: $crate::expansion::Site =
            $crate::expansion::Site::new($consumer, $name, $crate::expansion::file!(), $crate::expansion::line!());
        &SITE
    }};
}

impl Site {
    pub const fn new(consumer: &'static str, name: &'static str, file: &'static str, line: u32) -> Self {
        Self {
            consumer,
            name,
            file,
            line,
            is_called_without_service: AtomicBool::new(false),
            sharing: OnceLock::new(),
        }
    }

    /// Notes that the program has called this handler by itself. Returns `None` unless the handler shares its consumer.
    pub(super) fn note_call_without_service<DB: Backend>(&self, pool: Option<&Pool<DB>>) -> Option<Arc<SharingCall>> {
        if !self.is_called_without_service.load(Relaxed) {
            calls::note(self.consumer);
            self.is_called_without_service.store(true, Relaxed);
        }
        let handler = (*self.sharing.get_or_init(|| {
            let own = handlers().find(|handler| self.is_of(handler))?;
            conflict(own, handlers()).map(|_| own)
        }))?;
        let table = pool.map_or_else(Arc::default, |pool| shared_by_pool(pool, OnceLock::new));
        Some(Arc::new(SharingCall { handler, table }))
    }

    fn is_of(&self, handler: &Handler) -> bool {
        handler.consumer == self.consumer
            && handler.name == self.name
            && handler.file == self.file
            && handler.line == self.line
    }
}

/// One call of a handler that shares its consumer by accident.
pub(super) struct SharingCall {
    handler: &'static Handler,
    /// All calls on one pool share this, so only the first has to ask.
    table: Arc<OnceLock<Table>>,
}

impl SharingCall {
    /// Notes that the handler uses its table of claims. Returns `false` if that is not known yet.
    pub(super) fn note_table(&self) -> bool {
        let Some(table) = self.table.get() else {
            return false;
        };
        let mut called = CALLED.lock();
        let called = called.entry(table.clone()).or_default();
        if !called.iter().any(|other| std::ptr::eq(*other, self.handler)) {
            called.push(self.handler);
        }
        true
    }

    /// Connects, and notes which table of claims the connection uses. That costs a round trip.
    pub(super) fn connect<DB: Backend>(self: Arc<Self>, connecting: Connecting<'_, DB>) -> Connecting<'_, DB> {
        Box::pin(async move {
            let mut guard = connecting.await?;
            let store = guard.run(|conn| Store::find::<DB>(conn, "")).await;
            if let Some(store) = store.map_err(Error::database(Step::Begin))? {
                self.table.get_or_init(|| (DB::NAME, store));
                self.note_table();
            }
            Ok(guard)
        })
    }

    /// Fails if a claim that exists may be another handler's.
    pub(super) fn check(&self) -> Result<(), Error> {
        let called = CALLED.lock();
        let others = self.table.get().and_then(|table| called.get(table));
        match conflict(self.handler, others.into_iter().flatten().copied()) {
            Some(finding) => Err(Error::SharedConsumer {
                finding,
                source: Cause::shared_consumer(),
            }),
            None => Ok(()),
        }
    }
}

/// Describes those of the handlers that share this one's consumer by accident, if any do.
fn conflict<'h>(own: &Handler, handlers: impl Iterator<Item = &'h Handler>) -> Option<String> {
    let mut findings = Vec::new();
    handlers_that_share(handlers.filter(|other| other.consumer == own.consumer), &mut findings);
    let finding = findings.pop()?;
    Some(format!("{}; {}", finding.what, finding.remedy))
}
