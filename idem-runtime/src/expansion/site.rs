//! Finds out when two handlers that share a consumer by accident have both been called on one table of claims. Each would
//! skip the other's messages, so their duplicates become errors.
//!
//! A service finds such handlers at startup, among its routes. This is for those that a program calls by itself.

use std::collections::HashMap;
use std::sync::LazyLock;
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

/// The places of the handlers that have been called, and that share their consumer by accident.
static CALLED: Mutex<Vec<(&Site, &Handler)>> = Mutex::new(Vec::new());

/// Those of them that have been called on each table.
static TABLES: LazyLock<Mutex<HashMap<Table, Handlers>>> = LazyLock::new(Mutex::default);

type Handlers = Vec<&'static Handler>;

/// A table of claims.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Table {
    database: &'static str,
    /// Empty unless the store alone could be on any server.
    server: String,
    store: Store,
}

/// What is known about the calls on one pool, or about a single call on a connection that the caller holds.
#[derive(Default)]
struct Calls {
    handlers: Mutex<Handlers>,
    /// Set once it has been asked for. `None` for a database without a name, which no other pool can be known to use.
    table: OnceLock<Option<Table>>,
}

/// The place of one handler in the source.
pub struct Site {
    consumer: &'static str,
    name: &'static str,
    file: &'static str,
    line: u32,
    is_called_without_service: AtomicBool,
    /// The handler, if it shares its consumer by accident.
    sharing: OnceLock<Option<&'static Handler>>,
    /// Whether such another handler has been called too. Until then, only a first call asks for its table.
    has_rival: AtomicBool,
    is_called_on_connection: AtomicBool,
}

/// Declares a handler's [`Site`]. A macro is needed so that the file and line are those of the user's attribute.
#[doc(hidden)]
#[macro_export]
macro_rules! __site {
    ($consumer:expr, $name:literal) => {{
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
            has_rival: AtomicBool::new(false),
            is_called_on_connection: AtomicBool::new(false),
        }
    }

    /// Notes that the program has called this handler by itself. Returns `None` if nothing has to be checked or found out.
    pub(super) fn note_call_without_service<DB: Backend>(
        &'static self,
        pool: Option<&Pool<DB>>,
    ) -> Option<Arc<SharingCall>> {
        if !self.is_called_without_service.load(Relaxed) {
            calls::note(self.consumer);
            self.is_called_without_service.store(true, Relaxed);
        }
        let handler = (*self.sharing.get_or_init(|| self.note_first_call()))?;
        let calls: Arc<Calls> = pool.map_or_else(Arc::default, |pool| shared_by_pool(pool, Calls::default));
        add(&mut calls.handlers.lock(), handler);

        // The table cannot wait for a rival's first call, because this handler may never be called again.
        let is_first = match pool {
            Some(_) => calls.table.get().is_none(),
            None => !self.is_called_on_connection.swap(true, Relaxed),
        };
        (is_first || self.has_rival.load(Relaxed)).then(|| Arc::new(SharingCall { handler, calls }))
    }

    /// Returns the handler if it shares its consumer by accident, and then tells those of the others that have been called.
    fn note_first_call(&'static self) -> Option<&'static Handler> {
        let own = handlers().find(|handler| self.is_of(handler))?;
        conflict(own, handlers())?;
        let mut called = CALLED.lock();
        called.push((self, own));
        if conflict(own, called.iter().map(|(_, handler)| *handler)).is_some() {
            for (site, _) in called.iter().filter(|(site, _)| site.consumer == self.consumer) {
                site.has_rival.store(true, Relaxed);
            }
        }
        Some(own)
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
    /// All calls on one pool share this, so only the first has to ask for its table.
    calls: Arc<Calls>,
}

impl SharingCall {
    /// Notes that the pool's handlers use its table of claims. Returns `false` if that is not known yet.
    pub(super) fn note_table(&self) -> bool {
        let Some(table) = self.calls.table.get() else {
            return false;
        };
        if let Some(table) = table {
            let mut tables = TABLES.lock();
            let of_table = tables.entry(table.clone()).or_default();
            for handler in self.calls.handlers.lock().iter() {
                add(of_table, handler);
            }
        }
        true
    }

    /// Connects, and notes which table of claims the connection uses, unless another call has found that out meanwhile.
    pub(super) fn connect<DB: Backend>(self: Arc<Self>, connecting: Connecting<'_, DB>) -> Connecting<'_, DB> {
        Box::pin(async move {
            let mut guard = connecting.await?;
            if self.calls.table.get().is_none() {
                let table = guard.run(Table::find::<DB>).await;
                let table = table.map_err(Error::database(Step::Begin))?;
                self.calls.table.get_or_init(|| table);
            }
            self.note_table();
            Ok(guard)
        })
    }

    /// Fails if a claim that exists may be another handler's.
    pub(super) fn check(&self) -> Result<(), Error> {
        let mut handlers = self.calls.handlers.lock().clone();
        if let Some(Some(table)) = self.calls.table.get() {
            handlers.extend(TABLES.lock().get(table).into_iter().flatten());
        }
        match conflict(self.handler, handlers.into_iter()) {
            Some(finding) => Err(Error::SharedConsumer {
                finding,
                source: Cause::shared_consumer(),
            }),
            None => Ok(()),
        }
    }
}

impl Table {
    async fn find<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Option<Self>> {
        let Some(store) = Store::find::<DB>(conn, "").await?.filter(Store::has_name) else {
            return Ok(None);
        };
        let mut server = String::new();
        if let Some(query) = DB::SYNTAX.server
            && let Some(row) = DB::query(conn, query).await?.rows.pop()
        {
            server = row.text(0)?;
        }
        let database = DB::NAME;
        Ok(Some(Self {
            database,
            server,
            store,
        }))
    }
}

fn add(handlers: &mut Handlers, handler: &'static Handler) {
    if !handlers.iter().any(|other| std::ptr::eq(*other, handler)) {
        handlers.push(handler);
    }
}

/// Describes those of the handlers that share this one's consumer by accident, if any do.
fn conflict<'h>(own: &Handler, handlers: impl Iterator<Item = &'h Handler>) -> Option<String> {
    let mut findings = Vec::new();
    handlers_that_share(
        &mut handlers.filter(|other| other.consumer == own.consumer),
        &mut findings,
    );
    let finding = findings.pop()?;
    Some(format!("{}; {}", finding.what, finding.remedy))
}
