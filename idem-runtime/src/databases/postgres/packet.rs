//! Collects the statements of one round trip, and prepares those that a worker's session does not have yet.

use std::fmt::Write as _;

use sqlx::PgConnection;
use sqlx::postgres::{PgDatabaseError, PgSeverity};

use crate::databases::postgres::kept_session::KeptSession;
use crate::databases::postgres::query::{QueryResult, Template, disagrees, query};

/// Statements for one round trip. The server parses and plans each template only once:
/// <https://www.postgresql.org/docs/current/sql-prepare.html>
pub(crate) struct Packet<'s> {
    /// `None` unless a worker keeps the connection. Without it, templates are sent as plain text.
    session: Option<&'s KeptSession>,
    text: String,
    statements: usize,
    /// The position and the name of each PREPARE.
    new: Vec<(usize, String)>,
}

impl<'s> Packet<'s> {
    pub(crate) fn new(session: Option<&'s KeptSession>) -> Self {
        Self {
            session,
            text: String::with_capacity(256),
            statements: 0,
            new: Vec::new(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.statements
    }

    pub(crate) fn push(&mut self, statement: impl std::fmt::Display) {
        if self.statements > 0 {
            self.text.push_str("; ");
        }
        let _ = write!(self.text, "{statement}");
        self.statements += 1;
    }

    /// Adds a PREPARE for the template, unless it is already prepared. Returns `false` if this connection does not use
    /// prepared statements.
    pub(crate) fn prepare(&mut self, template: &Template) -> bool {
        let Some(is_prepared) = self.session.and_then(|session| session.has_prepared(template.name())) else {
            return false;
        };
        if !is_prepared {
            self.new.push((self.statements, template.name().to_owned()));
            self.push(format_args!("PREPARE {} AS {}", template.name(), template.sql));
        }
        true
    }

    /// Adds the template as an EXECUTE, or as plain text if this connection does not use prepared statements.
    pub(crate) fn execute(&mut self, template: &Template, constants: &[String]) {
        if !self.prepare(template) {
            return self.push(template.with(constants));
        }
        self.push("EXECUTE ");
        self.text.push_str(template.name());
        let mut separator = "(";
        for constant in constants {
            self.text.push_str(separator);
            self.text.push_str(constant);
            separator = ", ";
        }
        self.text.push(')');
    }

    /// Sends the packet, and updates the list of the connection's prepared statements.
    pub(crate) fn send(self, conn: &mut PgConnection) -> impl Future<Output = QueryResult> {
        #[inline(never)]
        async move {
            let result = query(conn, self.text).await;
            let Some(session) = self.session else {
                return result;
            };
            if disagrees(&result) {
                session.abandon();
            }
            let has_pending_prepare = self.new.iter().any(|(position, _)| *position >= result.done.len());
            if has_pending_prepare && result.error.as_ref().is_some_and(is_fatal_refusal) {
                session.refuse_prepare_in_pool();
            }
            // Record each PREPARE that ran, even if a later statement failed: a rollback does not undo PREPARE.
            for (position, name) in self.new {
                if position < result.done.len() {
                    session.add_prepared(name);
                }
            }
            result
        }
    }
}

/// Whether a pooler has ended the connection in answer to a statement, as Supavisor does for PREPARE with
/// `named_prepared_statements`. A shutdown or an operator's intervention (class 57) says nothing about the statement.
fn is_fatal_refusal(error: &sqlx::Error) -> bool {
    let error = error
        .as_database_error()
        .and_then(|error| error.try_downcast_ref::<PgDatabaseError>());
    error.is_some_and(|error| error.severity() == PgSeverity::Fatal && !error.code().starts_with("57"))
}
