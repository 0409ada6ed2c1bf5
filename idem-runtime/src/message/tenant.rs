//! `Tenant`: a name that keeps effect keys and event ids apart when several customers have tables of their own.

use std::fmt;
use std::sync::Arc;

/// The name of a tenant, which goes into the keys of its effects and the ids of its events.
///
/// Without tenants, `order-1` of two customers with their own tables gets one idempotency key and one event id, so the
/// provider charges only one of them, and receivers drop one of the events. [`assign`](Self::assign) a pool to its
/// tenant, or name the tenant of one delivery with [`on`](Self::on).
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// let mut pools = std::collections::HashMap::new();
/// for name in ["acme", "globex"] {
///     let pool = sqlx::SqlitePool::connect(&format!("sqlite://{name}.db")).await?;
///     idem::Tenant::new(name)?.assign(&pool)?;
///     idem::migrate(&pool).await?;
///     pools.insert(name, pool);
/// }
/// // Pass each message's handler the pool of its tenant.
/// # Ok(())
/// # }
/// ```
///
/// [`new`](Self::new) and [`assign`](Self::assign) fail with [`InvalidTenant`] if the name is invalid, or if the pool
/// already belongs to another tenant.
///
/// The name is permanent, so use an id rather than something that a customer can rename. It does not select tables, and
/// is no part of a claim: tenants that share their tables need the tenant in the handler's key instead. The folder
/// `examples/recipes` has the recipes for tenants.
///
/// A *store* is a schema, a database or a file with a claims table. If a process has effects or events in several
/// stores with the same tenant, or with none, it logs a warning, and `doctor` reports an error. It cannot see the
/// stores of other processes, and it takes equally named databases on two MySQL servers for one, as they are in a
/// cluster. It ignores the databases of `#[sqlx::test]`, and those of a service's test harness.
///
/// Event ids have no namespace. If two deployments share a broker's topics, put the deployment into the tenant's name.
/// You can rename a schema or move it to another server without changing a key or an id.
///
/// # Naming a store that is in use
///
/// A name changes the keys and ids that are derived from then on. Stored ones stay, and one store may remain without a
/// name.
///
/// | What is under way | When its store gets a name |
/// |---|---|
/// | an effect with a row in the ledger | Safe, also during a rolling deploy: the call is repeated under its stored key. |
/// | an event in the outbox | Safe: it keeps its id. |
/// | a processed message that is redelivered | Safe: it is a duplicate. If you run it again, after `idem forget` or from a backup, it has new keys and ids. |
/// | an effect with `no_ledger` | **It would be called under a second key.** A service refuses the name until you accept that change. |
/// | a request whose event has `id_from` | **If it is repeated, its event has a second id.** |
///
/// If the last two apply to you, choose a moment after your deploy. Leave the pool unassigned, and use [`on`](Self::on)
/// only for what was first sent after that moment, by a time that is part of the message or request. Assign the pool
/// once nothing older can arrive. Until then, `doctor` keeps reporting the stores.
///
/// Stores that have run without names may already have collided. Look for message keys that several of them have
/// processed, and compare those with the provider's records.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Tenant(Arc<str>);

/// Why a [`Tenant`] cannot be named or assigned.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTenant {
    /// The name is empty or longer than 255 bytes, or has a control character.
    #[error("a tenant's name must have 1 to 255 bytes and no control character; use the tenant's permanent id")]
    Name,
    /// The pool already belongs to this other tenant.
    #[error(
        "the pool already belongs to the tenant `{0}`; give each tenant its own pool, or name the tenant of each delivery with `tenant.on(source)`"
    )]
    Assigned(Tenant),
}

impl Tenant {
    /// Creates a tenant with this name. Names are compared byte by byte.
    ///
    /// # Errors
    ///
    /// [`InvalidTenant::Name`] if the name is empty, is longer than 255 bytes, or contains a control character.
    pub fn new(name: impl AsRef<str>) -> Result<Self, InvalidTenant> {
        let name = name.as_ref();
        let is_valid = (1..=255).contains(&name.len()) && !name.contains(char::is_control);
        if is_valid {
            Ok(Self(name.into()))
        } else {
            Err(InvalidTenant::Name)
        }
    }

    /// Returns the tenant's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}
