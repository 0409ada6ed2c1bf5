//! The traits that each database implements. Their signatures contain only plain data. Each database has its own
//! folder, with the same file names as this one.

pub(crate) mod claims;
pub mod compiled;
#[cfg(feature = "outbox")]
pub(crate) mod events;
pub(crate) mod group;
pub(crate) mod inbox;
pub(crate) mod inbox_layout;
#[cfg(feature = "testing")]
pub(crate) mod inject;
pub(crate) mod inspect;
pub(crate) mod ledger;
pub(crate) mod letters;
pub(crate) mod operations;
pub(crate) mod options;
#[cfg(feature = "outbox")]
pub(crate) mod outbox;
pub(crate) mod pool;
pub(crate) mod probe;
pub(crate) mod prune;
pub(crate) mod query;
pub(crate) mod route;
pub(crate) mod schema;
pub(crate) mod script;
pub(crate) mod shortcut;
pub(crate) mod side_queries;
pub(crate) mod statement;
pub(crate) mod syntax;
pub(crate) mod tables;
pub(crate) mod transactions;

pub(crate) use crate::backend::compiled::Entry;
use crate::backend::inbox::InboxQueries;
#[cfg(feature = "testing")]
use crate::backend::inject::Inject;
use crate::backend::inspect::Inspect;
use crate::backend::operations::Operations;
#[cfg(feature = "outbox")]
use crate::backend::outbox::OutboxQueries;
use crate::backend::probe::Probe;
use crate::backend::prune::Prune;
use crate::backend::schema::Schema;
use crate::backend::side_queries::SideQueries;
use crate::backend::transactions::Transactions;
use crate::backend::transactions::groups::Groups;
use crate::backend::transactions::kept_sessions::KeptSessions;

/// A database that holds claims: `Postgres`, `MySql` (also for MariaDB) or `Sqlite`, each behind the feature of the
/// same name. The trait is sealed, because the library's guarantees are tested for each database.
#[diagnostic::on_unimplemented(
    message = "idem does not support the database `{Self}`, or its feature is not enabled",
    note = "enable the feature `postgres`, `mysql` or `sqlite` of the crate `idem-sqlx`; sqlx's `Any` is not supported, because its errors have no codes",
    note = "idem needs sqlx 0.9: if the type is right, another version may be in the tree (`cargo tree -d`)"
)]
pub trait Backend:
    Transactions
    + Groups
    + KeptSessions
    + Probe
    + Schema
    + Inspect
    + Prune
    + Inject
    + SideQueries
    + OutboxQueries
    + InboxQueries
    + Operations
{
    /// Returns this database's instance of an entry.
    #[doc(hidden)]
    fn compiled_instance<E: Entry>() -> E::Function<Self>;
}

/// An empty stand-in for the trait, while its feature is off.
#[cfg(not(feature = "testing"))]
pub trait Inject {}
#[cfg(not(feature = "testing"))]
impl<DB> Inject for DB {}

/// An empty stand-in for the trait, while its feature is off.
#[cfg(not(feature = "outbox"))]
pub trait OutboxQueries {}
#[cfg(not(feature = "outbox"))]
impl<DB> OutboxQueries for DB {}
