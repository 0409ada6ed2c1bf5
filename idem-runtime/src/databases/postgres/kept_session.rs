//! What a worker remembers about its connection's session, from one delivery to the next.

use std::sync::Arc;

use parking_lot::Mutex;
use sqlx::{ConnectOptions as _, PgConnection, PgPool};

use crate::backend::pool::PoolState;
use crate::databases::postgres::query::{Template, is_disagreement, query};
use crate::databases::postgres::seal::Settings;
use crate::databases::postgres::wait::Keepalives;

/// The state of a session that a worker keeps. Clones share it.
///
/// Behind a pooler in transaction mode, the next transaction may run in another session. That shows when the server's
/// prepared statements or its process id differ from those recorded here. The state is then [abandoned](Self::abandon),
/// and the worker neither prepares nor remembers anything more.
#[derive(Debug, Clone)]
pub struct KeptSession(Arc<Mutex<SessionState>>);

#[derive(Debug, Default)]
struct SessionState {
    /// The names of the statements that were prepared with SQL's PREPARE, in that order.
    prepared: Vec<String>,
    known: Option<Arc<KnownSession>>,
    is_abandoned: bool,
    pool: Option<Arc<PoolState>>,
}

/// What a worker knows about its session once a delivery with the simplest kind of claim has committed there. Later
/// claims need not read the session's settings again, because the check before each COMMIT restores them.
#[derive(Debug)]
pub(crate) struct KnownSession {
    /// The id of the server's process.
    pub(crate) pid: i32,
    pub(crate) settings: Arc<Settings>,
    /// The check before COMMIT, with the settings as constants, which saves the server from parsing them each time.
    pub(crate) seal: Template,
    /// How long a claim first waits for a lock.
    pub(crate) first_wait_ms: u32,
    /// The statement that gives a body the session's own lock timeout, after the claim's short one.
    pub(crate) restore_lock_timeout: String,
    /// Whether the server can end a statement once the connection is closed.
    pub(crate) can_watch_client: bool,
    /// The session's TCP keepalive settings from before the worker shortened them.
    pub(crate) keepalives: Keepalives,
}

impl KeptSession {
    /// Creates the state of a session of this pool. It begins abandoned without a pool, or if that allows no PREPARE.
    pub(crate) fn new(pool: Option<&PgPool>) -> Self {
        let pool = pool.and_then(|pool| {
            let state = PoolState::for_pool(pool);
            let may_prepare = *state
                .may_prepare
                .lock()
                .get_or_insert_with(|| has_statement_cache(pool));
            may_prepare.then_some(state)
        });
        Self(Arc::new(Mutex::new(SessionState {
            is_abandoned: pool.is_none(),
            pool,
            ..SessionState::default()
        })))
    }

    /// Keeps all of the pool's workers from using PREPARE, after it has ended this connection.
    pub(crate) fn refuse_prepare_in_pool(&self) {
        if let Some(pool) = &self.0.lock().pool {
            *pool.may_prepare.lock() = Some(false);
        }
    }

    pub(crate) fn abandon(&self) {
        self.0.lock().is_abandoned = true;
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.0.lock().is_abandoned
    }

    /// Whether the statement with this name is prepared. Returns `None` if the state was abandoned.
    pub(crate) fn has_prepared(&self, name: &str) -> Option<bool> {
        let mut state = self.0.lock();
        // Before the first PREPARE, check whether one has ended another connection since this one was taken.
        if state.prepared.is_empty() {
            let is_refused = |pool: &PoolState| *pool.may_prepare.lock() == Some(false);
            state.is_abandoned |= state.pool.as_deref().is_some_and(is_refused);
        }
        if state.is_abandoned {
            return None;
        }
        Some(state.prepared.iter().any(|prepared| prepared == name))
    }

    pub(crate) fn add_prepared(&self, name: String) {
        self.0.lock().prepared.push(name);
    }

    pub(crate) fn known(&self) -> Option<Arc<KnownSession>> {
        let state = self.0.lock();
        if state.is_abandoned { None } else { state.known.clone() }
    }

    pub(crate) fn remember(&self, known: KnownSession) {
        self.0.lock().known = Some(Arc::new(known));
    }

    /// Restores the TCP keepalives and removes the prepared statements, before the connection returns to its pool.
    /// Returns `false` if the server's prepared statements are not the recorded ones.
    pub(crate) async fn restore(&self, conn: &mut PgConnection) -> sqlx::Result<bool> {
        let state = std::mem::take(&mut *self.0.lock());
        let mut statements = Vec::new();
        if !state.is_abandoned {
            let deallocate = |name: &String| format!("DEALLOCATE {name}");
            statements.extend(state.prepared.iter().rev().map(deallocate));
        }
        if let Some(known) = state.known {
            statements.extend(known.keepalives.set());
        }
        if statements.is_empty() {
            return Ok(!state.is_abandoned);
        }
        match query(conn, statements.join("; ")).await.error {
            None => Ok(!state.is_abandoned),
            Some(error) if is_disagreement(&error) => Ok(false),
            Some(error) => Err(error),
        }
    }
}

/// Whether the pool's connections keep prepared statements. sqlx shows that setting only in a URL, and panics on a host or
/// a user that does not fit into one, so those are replaced.
fn has_statement_cache(pool: &PgPool) -> bool {
    let options = (*pool.connect_options()).clone();
    let url = options.host("localhost").username("user").to_url_lossy();
    let mut settings = url.query_pairs();
    !settings.any(|(name, value)| name == "statement-cache-capacity" && value == "0")
}
