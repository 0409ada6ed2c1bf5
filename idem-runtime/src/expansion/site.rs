//! Warns once two handlers that share a consumer's name have both been called, since each skips the other's messages.
//!
//! The doctor has the same finding, but a program that only uses the attribute may never run it.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use parking_lot::Mutex;

use crate::operating::doctor::program::handlers_that_share;
use crate::registry::{Handler, calls, handlers};
use crate::util::finding::Finding;

/// The handlers that have been called, each with its database's name.
static CALLED: Mutex<Vec<(&str, &Handler)>> = Mutex::new(Vec::new());

/// Whether the program has a service, whose startup reports the finding unless it is waived.
static HAS_SERVICE: AtomicBool = AtomicBool::new(false);

/// The place of one handler in the source.
pub struct Site {
    consumer: &'static str,
    name: &'static str,
    file: &'static str,
    line: u32,
    is_called: AtomicBool,
    is_called_without_service: AtomicBool,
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

/// Turns the warning off, because a service reports the finding itself.
pub fn leave_shared_consumers_to_service() {
    HAS_SERVICE.store(true, Relaxed);
}

impl Site {
    pub const fn new(consumer: &'static str, name: &'static str, file: &'static str, line: u32) -> Self {
        Self {
            consumer,
            name,
            file,
            line,
            is_called: AtomicBool::new(false),
            is_called_without_service: AtomicBool::new(false),
        }
    }

    /// Notes a call of this handler on this kind of database. Only the first call does any work.
    pub(super) fn note_call(&self, database: &'static str) {
        // Read before writing, so that later calls leave the cache line shared.
        if self.is_called.load(Relaxed) || self.is_called.swap(true, Relaxed) || HAS_SERVICE.load(Relaxed) {
            return;
        }
        if let Some(finding) = self.first_call(database) {
            finding.announce("handlers share a consumer");
        }
    }

    /// Notes that the program has called this handler by itself. Only the first such call does any work.
    pub(super) fn note_call_without_service(&self) {
        if !self.is_called_without_service.load(Relaxed) {
            calls::note(self.consumer);
            self.is_called_without_service.store(true, Relaxed);
        }
    }

    /// Adds the handler to those that have been called, and returns the finding if that makes it a new one.
    fn first_call(&self, database: &'static str) -> Option<Finding> {
        let handler = handlers().find(|handler| self.is_of(handler))?;
        let mut called = CALLED.lock();
        // Handlers on different kinds of database cannot share a table of claims.
        let mut rivals: Vec<&Handler> = called
            .iter()
            .filter(|(its_database, other)| *its_database == database && other.consumer == self.consumer)
            .map(|(_, other)| *other)
            .collect();
        // A file that is compiled twice has two sites for each of its handlers.
        if rivals.iter().any(|rival| self.is_of(rival)) {
            return None;
        }
        called.push((database, handler));
        rivals.push(handler);

        let mut findings = Vec::new();
        handlers_that_share(rivals.into_iter(), &mut findings);
        findings.pop()
    }

    fn is_of(&self, handler: &Handler) -> bool {
        handler.consumer == self.consumer
            && handler.name == self.name
            && handler.file == self.file
            && handler.line == self.line
    }
}
