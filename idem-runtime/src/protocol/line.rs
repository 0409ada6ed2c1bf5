//! A delivery's way to the database, across pauses in which it should hold no connection.
#![cfg_attr(
    not(feature = "effects"),
    allow(dead_code, unreachable_pub, reason = "only effects pause")
)]

use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::database::dialect::Backend;
use crate::database::level;
use crate::database::portable::run::ask;
use crate::database::route::Route;
use crate::database::which::Kind;
use crate::error::Error;
use crate::fault::{self, Fault};
use crate::protocol::connection::Link;
use crate::protocol::received::On;
use crate::protocol::source::{Source, Unprepared};
use crate::protocol::stores::Deriving;
use crate::verdict::received::Received;

pub(crate) struct Line<'c, DB: Backend> {
    pub(crate) link: Option<Link<'c, DB>>,
    /// Where to get another connection.
    pub(crate) pool: Option<Pool<DB>>,
    persistent: bool,
    received: Option<Received>,
    pub(crate) route: Route,
    /// Whether the connection is known to have no transaction that sqlx does not count.
    is_checked: bool,
}

impl<'c, DB: Backend> Line<'c, DB> {
    pub(crate) fn new() -> Self {
        Self {
            link: None,
            pool: None,
            persistent: true,
            received: None,
            route: Route::default(),
            is_checked: false,
        }
    }

    /// Starts with the source's own connection, whose settings later ones take over.
    pub(crate) fn open(&mut self, link: Link<'c, DB>) {
        (self.persistent, self.received) = (link.persistent, link.received.clone());
        self.route = link.route.clone();
        self.link = Some(link);
    }

    pub(crate) async fn link(&mut self) -> Result<&mut Link<'c, DB>, Error> {
        if let (None, Some(pool)) = (&self.link, &self.pool) {
            let mut link = Link::of_pool(pool).await?;
            (link.persistent, link.received, self.is_checked) = (self.persistent, self.received.clone(), false);
            self.link = Some(link);
        }
        self.link.as_mut().ok_or_else(Error::transaction_lost)
    }

    /// Gives the connection back, unless it is the caller's, or a worker's that still works.
    pub(crate) fn release(&mut self) {
        self.link
            .take_if(|link| self.pool.is_some() && (link.returns_to_pool() || !link.is_usable()));
    }

    /// Notes the store for which keys are about to be derived. An error is left for the next statement to report.
    pub(crate) async fn note_store(&mut self) {
        let (route, path) = (&self.route, "");
        let deriving = Deriving { route, path };
        if let Some(link) = self.link.as_mut().filter(|_| deriving.is_new()) {
            if let Ok(()) | Err(sqlx::Error::Database(_)) = deriving.note::<DB>(link.guarded()).await {
                link.disarm();
            }
            self.link.take_if(|link| self.pool.is_some() && !link.is_usable());
        }
    }

    pub(crate) fn close(&mut self) {
        self.link.iter_mut().for_each(Link::close);
    }

    pub(crate) fn is_replay(&self) -> bool {
        self.letter().is_some()
    }

    pub(crate) fn letter(&self) -> Option<(i64, i64)> {
        self.received.as_ref()?.0.letter
    }

    /// Whether a statement that failed like this may succeed in a moment.
    pub(crate) fn may_retry(&self, error: &Error) -> bool {
        let (Error::Database { source, .. } | Error::InFlight(source)) = error else {
            return false;
        };
        match fault::of(source) {
            Fault::Conflict | Fault::LockTimeout => true,
            Fault::Disconnected | Fault::Transient => self.pool.as_ref().is_some_and(|pool| !pool.is_closed()),
            _ => false,
        }
    }

    /// The connection, for a statement that must be committed at once. On a server, that statement ends whatever was
    /// left open on a pooled connection, so only the caller's own needs a look.
    pub(crate) async fn outside_transaction(&mut self) -> Result<&mut Link<'c, DB>, Error> {
        self.link().await?;
        let needs_look = (self.pool.is_none() || DB::KIND == Kind::Sqlite) && !self.is_checked;
        if needs_look && is_in_transaction(self.link().await?).await.map_err(Error::at_begin)? {
            return Err(match self.pool {
                Some(_) => {
                    self.close();
                    Error::outer_transaction()
                }
                None => Error::Combination(
                    "an effect must be recorded before it is called, but this connection is in a transaction or has `autocommit` off; pass a pool, or end the transaction first",
                ),
            });
        }
        self.is_checked = true;
        self.link().await
    }
}

async fn is_in_transaction<DB: Backend>(link: &mut Link<'_, DB>) -> sqlx::Result<bool> {
    let question = match DB::KIND {
        Kind::Sqlite => return Ok(DB::is_alive(link.connection()).await),
        _ if level::depth::<DB>(link.connection()) > 0 => return Ok(true),
        Kind::Postgres => "SELECT 1 WHERE now() <> statement_timestamp()",
        Kind::MySql => "SELECT 1 FROM DUAL WHERE @@autocommit = 0; SET TRANSACTION READ WRITE",
    };
    let is_open = match ask(DB::which(link.guarded()), question.to_owned()).await {
        Ok(answer) => !answer.rows.is_empty(),
        // The class "invalid transaction state".
        Err(sqlx::Error::Database(error)) if error.code().is_some_and(|code| code.starts_with("25")) => true,
        Err(error) => return Err(error),
    };
    link.disarm();
    Ok(is_open)
}

/// The source of a handler with an effect: any [`Source`] but an open transaction. Only a pool or a `Memory` is free of
/// a connection during the call.
#[diagnostic::on_unimplemented(
    message = "a handler with an effect cannot run on `{Self}`",
    label = "expected `&pool`, `&mut worker` or `&mut connection`",
    note = "the start of a call is committed before the call; in your own transaction, a rollback would erase that record, and the effect would happen twice"
)]
pub trait EffectSource<'c>: Source<'c> {}

#[diagnostic::do_not_recommend]
impl<DB: Backend> EffectSource<'_> for &Pool<DB> {}
#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> EffectSource<'c> for &'c mut PoolConnection<DB> {}
#[diagnostic::do_not_recommend]
impl<'c, S: EffectSource<'c>> EffectSource<'c> for Unprepared<S> {}
#[diagnostic::do_not_recommend]
impl<'c, S: EffectSource<'c>> EffectSource<'c> for On<S> {}
#[cfg(feature = "postgres")]
#[diagnostic::do_not_recommend]
impl<'c> EffectSource<'c> for &'c mut sqlx::PgConnection {}
#[cfg(feature = "mysql")]
#[diagnostic::do_not_recommend]
impl<'c> EffectSource<'c> for &'c mut sqlx::MySqlConnection {}
#[cfg(feature = "sqlite")]
#[diagnostic::do_not_recommend]
impl<'c> EffectSource<'c> for &'c mut sqlx::SqliteConnection {}
