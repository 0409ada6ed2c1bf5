//! The version of a key, and which versions may follow it.

/// A number that increases with each change to what the key names, such as an aggregate's version or a sequence number.
///
/// Every event needs a higher version than the one before it, also a delete. A timestamp does not guarantee that: of two
/// events with the same one, the second is skipped. If you replace stored timestamps with a counter that starts lower,
/// every event is stale.
///
/// All integers are versions. They are stored as signed 64-bit integers.
#[diagnostic::on_unimplemented(
    message = "`{Self}` cannot be the version of a message",
    label = "a version is an integer that increases with each change",
    note = "use a counter that the producer increases with every event; strings and floats have no safe order, and of two events with the same timestamp, the second would be skipped"
)]
pub trait Version {
    /// Returns the version as the number that is stored.
    ///
    /// # Errors
    ///
    /// [`InvalidVersion::TooGreat`] for numbers greater than [`i64::MAX`].
    fn number(&self) -> Result<i64, InvalidVersion>;
}

/// Why a number cannot be the version of a message. Always permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidVersion {
    /// The version does not fit into a signed 64-bit integer, which all databases have.
    #[error(
        "the message's version is greater than {}, the largest integer that the databases can store; send the message to the dead letters, or use smaller version numbers",
        i64::MAX
    )]
    TooGreat,
    /// With `gapless`, the version is lower than the first version.
    #[error(
        "the message's version is {version}, and versions without gaps start at {first} here; if the producer counts from {version}, write `gapless = {version}`"
    )]
    BeforeFirst {
        /// The message's version.
        version: i64,
        /// The handler's first version.
        first: i64,
    },
}

macro_rules! integers {
    ($($integer:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl Version for $integer {
            fn number(&self) -> Result<i64, InvalidVersion> {
                i64::try_from(*self).map_err(|_| InvalidVersion::TooGreat)
            }
        }
    )*};
}

integers!(i8, i16, i32, i64, isize, u8, u16, u32, u64, usize);

#[diagnostic::do_not_recommend]
impl<V: Version + ?Sized> Version for &V {
    fn number(&self) -> Result<i64, InvalidVersion> {
        V::number(self)
    }
}

/// A version that a delivery claims.
#[derive(Debug, Clone, Copy)]
pub struct ClaimedVersion {
    pub(crate) number: i64,
    /// The handler's first version if it has `gapless`, and otherwise `None`.
    pub(crate) gapless_from: Option<i64>,
}

impl ClaimedVersion {
    /// Returns the version to assume for a key that has no stored version yet.
    pub(crate) fn floor(self) -> i64 {
        self.gapless_from.map_or(i64::MIN, |first| first.saturating_sub(1))
    }

    /// Returns the lowest stored version after which this version may be applied: its direct predecessor with
    /// `gapless`, and otherwise any version.
    pub(crate) fn lowest(self) -> i64 {
        match self.gapless_from {
            Some(_) => self.number.saturating_sub(1),
            None => i64::MIN,
        }
    }

    /// Whether this may be the first version of its key.
    pub(crate) fn may_be_first(self) -> bool {
        self.gapless_from.is_none_or(|first| first == self.number)
    }
}
