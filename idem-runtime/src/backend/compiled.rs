//! Compiles a function that is generic over the database in the library, and not in each program.
//!
//! Rust compiles a generic function in the crate that names its types, so a program would compile nearly all of idem
//! again after each edit. An *entry* avoids that: the library instantiates it for each enabled database, and callers get
//! a pointer to their database's instance. The linker drops the others.
//!
//! An entry has to box its future, because the crate that polls a future also compiles it. Everyone who has the feature
//! pays for compiling an entry, so add one only if most of them call it.

#[cfg(feature = "mysql")]
pub use sqlx::MySql;
#[cfg(feature = "postgres")]
pub use sqlx::Postgres;
#[cfg(feature = "sqlite")]
pub use sqlx::Sqlite;

pub use crate::__entry as entry;
use crate::backend::Backend;

// A `cfg` inside `entry!` would test the features of the crate that calls it, so these aliases test ours.
#[cfg(not(feature = "mysql"))]
pub use crate::__discard as if_mysql;
#[cfg(not(feature = "postgres"))]
pub use crate::__discard as if_postgres;
#[cfg(not(feature = "sqlite"))]
pub use crate::__discard as if_sqlite;
#[cfg(feature = "mysql")]
pub use crate::__keep as if_mysql;
#[cfg(feature = "postgres")]
pub use crate::__keep as if_postgres;
#[cfg(feature = "sqlite")]
pub use crate::__keep as if_sqlite;

/// The instances of a function that the library compiles for each database.
pub trait Entry {
    /// A pointer to one instance.
    type Function<DB: Backend>;

    /// The instance for PostgreSQL.
    #[cfg(feature = "postgres")]
    fn postgres() -> Self::Function<sqlx::Postgres>;

    /// The instance for MySQL.
    #[cfg(feature = "mysql")]
    fn mysql() -> Self::Function<sqlx::MySql>;

    /// The instance for SQLite.
    #[cfg(feature = "sqlite")]
    fn sqlite() -> Self::Function<sqlx::Sqlite>;
}

#[doc(hidden)]
#[macro_export]
macro_rules! __keep {
    ($($tokens:tt)*) => { $($tokens)* };
}

#[doc(hidden)]
#[macro_export]
macro_rules! __discard {
    ($($tokens:tt)*) => {};
}

/// Makes a function an entry. Its only type parameter is the database. A function pointer has no bounds, so each
/// lifetime, and each relation between two, has to show in an argument. A `PhantomData` will do.
#[doc(hidden)]
#[macro_export]
macro_rules! __entry {
    (
        $(#[$attribute:meta])*
        $visibility:vis fn $name:ident<$($lifetime:lifetime,)* $DB:ident: $Backend:ident>(
            $($argument:ident: $type:ty),* $(,)?
        ) $(-> $result:ty)? $body:block
    ) => {
        $(#[$attribute])*
        $visibility fn $name<$($lifetime,)* $DB: $Backend>($($argument: $type),*) $(-> $result)? {
            #[allow(dead_code, reason = "a build without a database has no instances")]
            fn generic<$($lifetime,)* $DB: $Backend>($($argument: $type),*) $(-> $result)? $body

            // A program would compile the instances itself if it could inline the functions that name them.
            struct Instances;
            impl $crate::internal::compiled::Entry for Instances {
                type Function<$DB: $Backend> = for<$($lifetime),*> fn($($type),*) $(-> $result)?;

                $crate::internal::compiled::if_postgres! {
                    #[inline(never)]
                    fn postgres() -> Self::Function<$crate::internal::compiled::Postgres> {
                        generic
                    }
                }
                $crate::internal::compiled::if_mysql! {
                    #[inline(never)]
                    fn mysql() -> Self::Function<$crate::internal::compiled::MySql> {
                        generic
                    }
                }
                $crate::internal::compiled::if_sqlite! {
                    #[inline(never)]
                    fn sqlite() -> Self::Function<$crate::internal::compiled::Sqlite> {
                        generic
                    }
                }
            }

            $DB::compiled_instance::<Instances>()($($argument),*)
        }
    };
}
