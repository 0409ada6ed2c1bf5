//! Looks into a body's error as far as its type allows, without a bound on that type.

use std::error::Error as StdError;
use std::marker::PhantomData;
use std::ops::Deref;

use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::mark::Transience;
use crate::expansion::ended::Failed;
use crate::expansion::run::Classify;

/// The probe that accepts every error type, and learns nothing.
///
/// Probes look into a body's error without a bound on its type. The expansion calls `probe(failed).classify()` where
/// that type is known. Each probe derefs to a less demanding one, and method resolution stops at the first whose bound
/// the type meets.
pub struct Opaque<E>(PhantomData<fn(&E)>);

pub fn opaque<E>(_: Failed<E>) -> Opaque<E> {
    Opaque(PhantomData)
}

impl<E> Opaque<E> {
    #[allow(clippy::unused_self, reason = "the receiver selects the method")]
    pub fn classify(&self) -> Classify<E> {
        |_| BodyError::default()
    }
}

pub fn probe<E>(failed: Failed<E>) -> Whole<E> {
    Whole(Shared(Boxed(Sources(opaque(failed)))))
}

/// An error type whose own value decides whether it is transient, and not only its sources.
pub trait Decisive: StdError + 'static {}

impl Decisive for Error {}
impl Decisive for sqlx::Error {}
impl<E: Transience> Decisive for E {}

macro_rules! step {
    ($name:ident, $next:ident, $bound:path, $classify:expr) => {
        pub struct $name<E>($next<E>);

        impl<E: $bound> $name<E> {
            #[allow(clippy::unused_self, reason = "the receiver selects the method")]
            pub fn classify(&self) -> Classify<E> {
                $classify
            }
        }

        impl<E> Deref for $name<E> {
            type Target = $next<E>;

            fn deref(&self) -> &$next<E> {
                &self.0
            }
        }
    };
}

step! { Whole, Shared, Decisive, |error| BodyError::from_error(error) }
step! { Shared, Boxed, AsRef<dyn StdError + Send + Sync>, |error| BodyError::from_error(error.as_ref()) }
step! { Boxed, Sources, AsRef<dyn StdError>, |error| BodyError::from_error(error.as_ref()) }
// This step classifies only the error's source or text, because downcasting the error itself would need a `'static` bound.
// Method resolution ignores lifetimes, so it would pick such a step even for a generic handler without that bound,
// which would then fail to compile.
step! { Sources, Opaque, StdError, |error| BodyError::from_borrowing(error) }
