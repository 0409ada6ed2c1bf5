//! `declare`: checks the handlers for unsafe changes at startup, for a program that is not a `Service`.

use std::fmt;
use std::future::IntoFuture;

use futures_util::future::BoxFuture;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::route::Route;
use crate::features::declarations::DeclareError;
use crate::features::declarations::program::Program;
use crate::operating::schema::create_declaration_tables;
use crate::registry::handlers;
use crate::util::finding::Report;

/// Compares this program's handlers with what the database has recorded, and records them. Call it after
/// [`migrate`](crate::migrate()), and before the first message. A `Service` does this by itself.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: sqlx::SqlitePool) -> Result<(), Box<dyn std::error::Error>> {
/// idem::migrate(&pool).await?;
/// idem::declare(&pool, "shop-production").await?;
/// # Ok(())
/// # }
/// ```
///
/// The namespace names the deployment, and every handler that is linked into the program then belongs to it. The call
/// creates the [tables](crate::sql::DECLARATION_TABLES) if they are missing. If it may not, it only warns.
///
/// It returns the warnings, such as one for a shorter `retain` that is not in force yet. It also logs them, or writes
/// them to stderr if no `tracing` subscriber would show them.
///
/// # Errors
///
/// [`DeclareError::Refused`] if a handler has changed in a way that can repeat or lose a message, or belongs to another
/// namespace. [`DeclareError::Database`] if the database fails.
pub fn declare<DB: Backend>(pool: &Pool<DB>, namespace: &str) -> Declare<DB> {
    let mut program = Program::new(namespace, handlers().collect());
    program.tenant = Route::for_pool(pool).tenant.map(|tenant| tenant.name().to_owned());
    Declare {
        pool: pool.clone(),
        program,
    }
}

/// The comparison that [`declare`] returns. Await it to run it.
#[must_use = "nothing is compared until this is awaited"]
pub struct Declare<DB: Backend> {
    pool: Pool<DB>,
    program: Program,
}

impl<DB: Backend> Declare<DB> {
    /// Accepts the change with this name, which a refusal shows. It accepts no other change, so it can stay in the
    /// code.
    pub fn accept(mut self, change: impl Into<String>) -> Self {
        self.program.accepted.push(change.into());
        self
    }

    /// Declares that the program runs a relay. Only one namespace may relay an outbox.
    pub fn relay(mut self) -> Self {
        self.program.relays = true;
        self
    }

    /// Compares the program with the records, but writes nothing. Use this to check a new version against production
    /// before you deploy it. It only needs the right to SELECT.
    ///
    /// # Errors
    ///
    /// Returns the errors that [`declare`] would return. Also fails if the records cannot be read, unless the
    /// database is new and has none of idem's tables.
    pub async fn check(self) -> Result<Report, DeclareError> {
        let started = self.program.check(&self.pool).await?;
        Ok(Report::new(started.findings))
    }
}

impl<DB: Backend> IntoFuture for Declare<DB> {
    type Output = Result<Report, DeclareError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            create_declaration_tables(&self.pool).await?;
            let started = self.program.start(&self.pool).await?;
            for finding in &started.findings {
                finding.announce("the program starts despite a finding");
            }
            Ok(Report::new(started.findings))
        })
    }
}

impl<DB: Backend> fmt::Debug for Declare<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Declare")
            .field("namespace", &self.program.namespace)
            .field("accepted", &self.program.accepted)
            .finish_non_exhaustive()
    }
}
