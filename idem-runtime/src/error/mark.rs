//! Lets a user's error type say whether it is transient.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::time::Duration;

use crate::error::chain::{Wrapped, downcast, links};

/// Wraps an error with a verdict on its message: [`is_transient`](crate::is_transient) uses the verdict instead of
/// looking at the error's sources. The message stays that of the wrapped error.
///
/// Use this for a single error, at the point where it occurs. For your own error enum, implement [`Transience`].
///
/// ```
/// # extern crate idem_runtime as idem;
/// use idem::error::Marked;
///
/// fn charge() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
///     let answer = Err(std::io::Error::other("503 Service Unavailable"));
///     answer.map_err(Marked::transient)?; // the payment service is down, and no message is at fault
///     Ok(())
/// }
///
/// let error = charge().unwrap_err();
/// assert!(idem::is_transient(&*error));
/// assert_eq!(error.to_string(), "503 Service Unavailable");
/// ```
pub struct Marked(Mark);

inventory::submit! { Wrapped::of::<Marked>() }

/// The contents of a [`Marked`], and also its source. It therefore stays in the source chain when
/// `#[error(transparent)]` hides the `Marked` itself.
pub(crate) struct Mark {
    is_transient: bool,
    pub(crate) says: Option<Says>,
    pub(crate) retry_after: Option<Duration>,
    error: Box<dyn Error + Send + Sync>,
}

/// The cause that a transient mark gives for its error. It decides whether the failure counts as an attempt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Says {
    Outage,
    Declined,
    Panicked,
    Snoozed,
}

impl Marked {
    /// Marks the error as transient: the same message may succeed when it is delivered again.
    pub fn transient(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(Mark {
            is_transient: true,
            says: None,
            retry_after: None,
            error: error.into(),
        })
    }

    /// Marks the error as permanent: the same message would fail again, and belongs in the dead letters.
    pub fn permanent(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(Mark {
            is_transient: false,
            ..Self::transient(error).0
        })
    }

    /// Marks the error as an outage of something that the body calls. It is transient, and never counts as an attempt.
    pub fn outage(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::saying(Says::Outage, error)
    }

    /// Marks the error as a provider's answer about this one message, such as "insufficient funds". It is transient,
    /// always counts as an attempt, and shows the circuit breaker that the provider is up.
    pub fn declined(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::saying(Says::Declined, error)
    }

    /// Says that a job cannot go on yet, and should run again after this delay. `reason` tells operators what it waits for.
    ///
    /// The handler's writes are rolled back, but this is no failure: it uses no attempt, says nothing about an outage, and
    /// logs no warning. The job keeps its place in its ordering key, so never wait for a later message with the same key.
    /// A snooze does not reset the job's attempts: its failures add up over its whole life.
    ///
    /// A job can only snooze in the inbox. Anywhere else, as in a loop of your own or in the replay of a dead letter, this
    /// mark means [`declined`](Self::declined) with [`retry_after`](Self::retry_after).
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// use std::time::Duration;
    ///
    /// use idem::error::Marked;
    ///
    /// fn require_export(is_ready: bool) -> Result<(), Marked> {
    ///     if !is_ready {
    ///         return Err(Marked::snooze("the export is not ready", Duration::from_secs(30)));
    ///     }
    ///     Ok(())
    /// }
    /// ```
    pub fn snooze(reason: impl Into<Box<dyn Error + Send + Sync>>, delay: Duration) -> Self {
        Self::saying(Says::Snoozed, reason).retry_after(delay)
    }

    /// Creates the error for a panic that your loop caught. It is transient, always counts as an attempt, and says
    /// nothing about an outage.
    #[must_use]
    pub fn panicked() -> Self {
        Self::saying(Says::Panicked, "the handler panicked")
    }

    /// Like [`panicked`](Self::panicked), with the panic's message.
    #[doc(hidden)]
    #[must_use]
    pub fn panicked_with(message: &str) -> Self {
        Self::saying(Says::Panicked, format!("the handler panicked: {message}"))
    }

    fn saying(says: Says, error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(Mark {
            says: Some(says),
            ..Self::transient(error).0
        })
    }

    /// Asks the [`Verdict`](crate::Verdict) for exactly this delay, such as a provider's `Retry-After`.
    ///
    /// With an inbox, the delay of an outage only holds up the message's key. Once three new messages in a row have been
    /// refused, it holds up the whole handler, for at most 30 seconds.
    #[must_use]
    pub fn retry_after(mut self, delay: Duration) -> Self {
        self.0.retry_after = Some(delay);
        self
    }

    /// Returns the wrapped error, without its mark.
    #[must_use]
    pub fn into_inner(self) -> Box<dyn Error + Send + Sync> {
        self.0.error
    }
}

/// Returns the message of a panic that was caught.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    formatted
        .or_else(|| panic.downcast_ref().copied())
        .unwrap_or("no message")
}

impl fmt::Debug for Marked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.0, f)
    }
}

impl fmt::Display for Marked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.error.fmt(f)
    }
}

impl Error for Marked {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.0)
    }
}

impl Mark {
    /// Returns the mark if this one error of a source chain is a [`Marked`], or the mark inside one.
    pub(crate) fn from_link<'e>(link: &'e (dyn Error + 'static)) -> Option<&'e Self> {
        downcast::<Marked>(link).map_or_else(|| downcast(link), |Marked(mark)| Some(mark))
    }
}

/// Whether the error's outermost mark is a [snooze](Marked::snooze).
pub(crate) fn is_snooze(error: &(dyn Error + 'static)) -> bool {
    let mark = links(error).find_map(Mark::from_link);
    mark.is_some_and(|mark| mark.says == Some(Says::Snoozed))
}

impl fmt::Debug for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}({:?})", self.error)
    }
}

impl fmt::Display for Mark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_transient { "Transient" } else { "Permanent" })
    }
}

impl Error for Mark {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&*self.error)
    }
}

/// Lets your own error type say whether the same message may succeed when it is delivered again, instead of leaving
/// that to its chain of sources. Register the type with [`transience!`](crate::transience), so that
/// [`is_transient`](crate::is_transient) finds it inside `anyhow::Error`, a box or another error, too.
///
/// ```
/// # extern crate idem_runtime as idem;
/// # mod payments {
/// #     #[derive(Debug, thiserror::Error)] #[error("{0}")] pub struct Error(pub u16);
/// #     impl Error { pub fn is_timeout(&self) -> bool { self.0 == 0 } pub fn status(&self) -> u16 { self.0 } }
/// # }
/// #[derive(Debug, thiserror::Error)]
/// enum BillingError {
///     #[error("delivery failed: {0}")]
///     Delivery(#[from] idem::Error),
///     #[error("database failed: {0}")]
///     Database(#[from] sqlx::Error),
///     #[error("the payment service failed: {0}")]
///     Payments(#[from] payments::Error),
///     #[error("the account is still to come")]
///     AccountToCome,
///     #[error("no price of this article")]
///     NoPrice,
/// }
///
/// impl idem::error::Transience for BillingError {
///     fn is_transient(&self) -> Option<bool> {
///         match self {
///             // What is in the chain of sources decides.
///             Self::Delivery(_) | Self::Database(_) => None,
///             Self::Payments(error) => Some(error.is_timeout() || error.status() >= 500),
///             Self::AccountToCome => Some(true),
///             Self::NoPrice => Some(false),
///         }
///     }
/// }
///
/// idem::transience!(BillingError);
///
/// assert!(idem::is_transient(&BillingError::Payments(payments::Error(503))));
/// let boxed: Box<dyn std::error::Error + Send + Sync> = BillingError::AccountToCome.into();
/// assert!(idem::is_transient(&*boxed));
/// assert!(!idem::is_transient(&BillingError::NoPrice));
/// ```
pub trait Transience: Error + Listed {
    /// Whether the same message may succeed when it is delivered again. `None` leaves the decision to the chain of
    /// sources, as for types without this trait.
    fn is_transient(&self) -> Option<bool>;
}

/// Implemented by [`transience!`](crate::transience).
#[doc(hidden)]
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not registered, so `idem::is_transient` would not find its verdict",
    note = "add `idem::transience!({Self});` next to the `impl`"
)]
pub trait Listed: 'static {}

/// Registers error types that implement [`Transience`], so that [`is_transient`](crate::is_transient) finds them.
/// Register a generic type once for each instance: `idem::transience!(Failed<Invoice>, Failed<Refund>);`
#[macro_export]
macro_rules! transience {
    ($($error:ty),+ $(,)?) => {$(
        impl $crate::expansion::Listed for $error {}
        $crate::expansion::submit! { $crate::expansion::Judge::of::<$error>() }
        $crate::expansion::submit! { $crate::expansion::Wrapped::of::<$error>() }
    )+};
}

/// A function that downcasts an error to one type that [`transience!`](crate::transience) registered, and asks it
/// whether it is transient.
#[doc(hidden)]
pub struct Judge(fn(&(dyn Error + 'static)) -> Option<bool>);

inventory::collect!(Judge);

impl Judge {
    #[must_use]
    pub const fn of<E: Transience + 'static>() -> Self {
        Self(|link| downcast::<E>(link).and_then(E::is_transient))
    }
}

/// Returns whether this one error of a source chain declares itself transient, by a mark or by [`Transience`]. Returns
/// `None` if it declares nothing.
pub(crate) fn verdict(link: &(dyn Error + 'static)) -> Option<bool> {
    match Mark::from_link(link) {
        Some(Mark { is_transient, .. }) => Some(*is_transient),
        None => type_verdict(link),
    }
}

/// Like [`verdict`], but only asks types that implement [`Transience`], and ignores marks.
pub(crate) fn type_verdict(link: &(dyn Error + 'static)) -> Option<bool> {
    inventory::iter::<Judge>().find_map(|Judge(verdict)| verdict(link))
}
