//! Warns if this process uses several *stores* under the same tenant name, or without one. A store is a schema, a
//! database or a file with a table of claims.
//!
//! The idempotency keys of effects and the ids of events are derived from the tenant and the message, so two such
//! stores would produce the same ones. Nothing here changes a key or an id.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::fmt;
use std::sync::{Arc, LazyLock, Weak};

use parking_lot::{Mutex, MutexGuard};

use crate::backend::Backend;
use crate::backend::pool::PoolState;
use crate::backend::route::Route;
use crate::message::tenant::Tenant;

/// The most entries that each set here keeps. It is bounded because producers may control the number of tenants.
const CAPACITY: usize = 10_000;

static STORES: LazyLock<Mutex<Stores>> = LazyLock::new(Mutex::default);

/// The pairs of search path and tenant for which the schema or database was already looked up. This set is for
/// connections that the caller holds; each pool has its own.
static KNOWN_WITHOUT_POOL: LazyLock<Mutex<KnownPaths>> = LazyLock::new(Mutex::default);

type KnownPaths = HashSet<(String, Option<Tenant>)>;

type WeakPool = Option<Weak<PoolState>>;

#[derive(Default)]
struct Stores {
    delivered: BTreeSet<(Store, Option<Tenant>)>,
    /// The stores (schemas, databases or files with claims) that `migrate` or `doctor` has seen, each with its latest
    /// pool and that pool's tenant.
    prepared: BTreeMap<Store, (WeakPool, Option<Tenant>)>,
    warned: HashSet<Option<Tenant>>,
    /// The stores that belong to tests, and so cause no warning.
    exempt: HashSet<Store>,
}

/// A delivery that is about to derive the idempotency key of an effect, or the id of an event.
pub(crate) struct Deriving<'a> {
    pub(crate) route: &'a Route,
    /// The session's `search_path` on PostgreSQL, or its current database on MySQL. Empty if the delivery does not know
    /// it: see `Transactions::path`.
    pub(crate) path: &'a str,
}

impl Deriving<'_> {
    /// Whether the store was not yet looked up for this path and tenant. Only then call [`note`](Self::note), which
    /// costs round trips.
    pub(crate) fn is_new(&self) -> bool {
        let known = self.known();
        known.len() < CAPACITY && !known.contains(&self.key())
    }

    /// Finds out which store (schema, database or file) the connection uses, and warns if another store is in use under
    /// the same tenant.
    pub(crate) async fn note<DB: Backend>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        let store = Store::find::<DB>(conn, self.path).await?;
        // Remember that this path was looked up, except on an SQLite connection that the caller holds. Two such
        // connections may use different files but would share the cache entry, and on SQLite, asking each time costs no
        // round trip.
        if !DB::SYNTAX.is_embedded || self.route.pool.is_some() {
            self.known().insert(self.key());
        }

        // Add the store to the process's bounded list. If it is new there, and its tenant now has several, warn once.
        let mut stores = stores();
        let tenant = &self.route.tenant;
        if let Some(store) = store
            && stores.delivered.len() < CAPACITY
            && stores.delivered.insert((store, tenant.clone()))
            && let Some(shared) = stores.shared().into_iter().find(|shared| shared.tenant == *tenant)
            && stores.warned.insert(tenant.clone())
        {
            drop(stores);
            shared.warn();
        }
        Ok(())
    }

    fn key(&self) -> (String, Option<Tenant>) {
        (self.path.to_owned(), self.route.tenant.clone())
    }

    fn known(&self) -> MutexGuard<'_, KnownPaths> {
        match &self.route.pool {
            Some(pool) => pool.known_stores.lock(),
            None => KNOWN_WITHOUT_POOL.lock(),
        }
    }
}

/// Records that `migrate` or `doctor` has seen this connection's store (its schema, database or file), which is about
/// to be used for effects or events.
pub(crate) async fn prepared<DB: Backend>(conn: &mut DB::Connection, route: &Route) -> sqlx::Result<()> {
    let store = Store::find::<DB>(conn, "").await?;
    let mut stores = stores();
    if let Some(store) = store
        && stores.prepared.len() < CAPACITY
    {
        stores.prepared.insert(store, (weak(route), route.tenant.clone()));
    }
    Ok(())
}

/// Records that this connection's store belongs to a test, so that it causes no warning.
#[cfg(feature = "outbox")]
pub(crate) async fn exempt<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<()> {
    let store = Store::find::<DB>(conn, "").await?;
    stores().exempt.extend(store);
    Ok(())
}

/// Updates the recorded tenant of a pool's stores, because a pool may be assigned its tenant after `migrate`.
pub(crate) fn assigned(route: &Route) {
    let Some(assigned) = weak(route) else { return };
    for (pool, tenant) in stores().prepared.values_mut() {
        if pool.as_ref().is_some_and(|pool| pool.ptr_eq(&assigned)) {
            tenant.clone_from(&route.tenant);
        }
    }
}

/// Returns each set of stores that are used under the same tenant, and so derive the same idempotency keys and event
/// ids.
pub(crate) fn shared() -> Vec<StoreCollision> {
    stores().shared()
}

impl Stores {
    fn shared(&self) -> Vec<StoreCollision> {
        // For a store that has had a delivery, use the tenants of its deliveries, since a delivery may name another
        // tenant than its pool's. Use the pool's tenant only for stores that have had none.
        let in_use: HashSet<&Store> = self.delivered.iter().map(|(store, _)| store).collect();
        let unused = self.prepared.iter().filter(|(store, _)| !in_use.contains(store));
        let unused = unused.map(|(store, (_, tenant))| (store, tenant));
        let mut groups: BTreeMap<&Option<Tenant>, Vec<&Store>> = BTreeMap::new();
        let delivered = self.delivered.iter().map(|(store, tenant)| (store, tenant));
        let is_real = |(store, _): &(&Store, _)| !self.exempt.contains(store) && !store.is_of_sqlx_test();
        for (store, tenant) in delivered.chain(unused).filter(is_real) {
            groups.entry(tenant).or_default().push(store);
        }
        let shared = groups.into_iter().filter(|(_, stores)| stores.len() > 1);
        let shared = shared.map(|(tenant, stores)| StoreCollision {
            tenant: tenant.clone(),
            stores: stores.into_iter().map(ToString::to_string).collect(),
        });
        shared.collect()
    }
}

/// Several schemas, databases or files that are used under the same tenant, and so derive the same idempotency keys and
/// event ids.
pub(crate) struct StoreCollision {
    tenant: Option<Tenant>,
    stores: Vec<String>,
}

impl StoreCollision {
    pub(crate) const REMEDY: &str = "give each schema or database its own tenant name, with \
        `idem::Tenant::new(name)?.assign(&pool)?`, or for one delivery with `tenant.on(source)`. One of them may stay \
        unnamed. The documentation of `Tenant` says how to name one that is already in use";

    pub(crate) fn what(&self) -> String {
        const SHOWN: usize = 5;
        let name = match &self.tenant {
            Some(tenant) => format!("as the tenant `{tenant}`"),
            None => "without a tenant".to_owned(),
        };
        let shown: Vec<&str> = self.stores.iter().take(SHOWN).map(String::as_str).collect();
        format!(
            "this process serves {} stores (schemas or databases) {name}: {}{}. Messages with the same consumer name \
             and key get the same idempotency keys and event ids in all of them, so providers and receivers drop all \
             but the first",
            self.stores.len(),
            shown.join(", "),
            if self.stores.len() > SHOWN { ", …" } else { "" },
        )
    }

    fn warn(&self) {
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "idem", what = self.what(), remedy = Self::REMEDY, "stores share their keys and ids");
        #[cfg(not(feature = "tracing"))]
        let _ = self;
    }
}

fn weak(route: &Route) -> WeakPool {
    route.pool.as_ref().map(Arc::downgrade)
}

fn stores() -> MutexGuard<'static, Stores> {
    STORES.lock()
}

/// Where a connection finds its table of claims.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Store {
    name: String,
    /// An id that a primary shares with its standbys. Empty if the database has none.
    cluster: String,
}

impl Store {
    /// Returns `false` for a database in memory.
    pub(crate) fn has_name(&self) -> bool {
        !self.name.is_empty()
    }

    /// Whether `#[sqlx::test]` has created the database, on a server or as a file.
    fn is_of_sqlx_test(&self) -> bool {
        self.name.starts_with("_sqlx_test_") || self.name.replace('\\', "/").contains("target/sqlx/test-dbs/")
    }

    /// Looks up the schema, database or file in which the connection finds its table of claims. Returns `None` if
    /// `path` is not empty and the session now has another search path or database.
    ///
    /// Raises no error for a missing table or right, which would abort a transaction on PostgreSQL.
    pub(crate) async fn find<DB: Backend>(conn: &mut DB::Connection, path: &str) -> sqlx::Result<Option<Self>> {
        let row = DB::query(conn, DB::SYNTAX.store.to_owned()).await?.rows.pop();
        // Return `None` instead of an error if the text cannot be decoded. A handler may have changed the session's
        // encoding, and this lookup must not fail its delivery.
        let is_on_path = |session: String| path.is_empty() || session == path;
        let Some(row) = row.filter(|row| row.text(1).is_ok_and(is_on_path)) else {
            return Ok(None);
        };
        let mut cluster = String::new();
        if row.number(2)? == 1
            && let Some(query) = DB::SYNTAX.cluster
            && let Some(row) = DB::query(conn, query.to_owned()).await?.rows.pop()
        {
            cluster = row.text(0)?;
        }
        Ok(row.text(0).ok().map(|name| Self { name, cluster }))
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}`", self.name.escape_debug())
    }
}
