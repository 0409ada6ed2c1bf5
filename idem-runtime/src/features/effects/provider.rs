//! What a *provider*, the external system that an effect calls, guarantees, and the time limits of calls to it.

use std::time::Duration;

/// The guarantees of the system that an effect calls, which decide when a call may be repeated. Declare it as a constant.
///
/// ```
/// # extern crate idem_runtime as idem;
/// use std::time::Duration;
/// use idem::effects::Provider;
///
/// // Stripe recognises a repeated idempotency key for 24 hours, so a call without an answer is simply repeated.
/// const STRIPE: Provider = Provider::keyed(Duration::from_hours(24));
///
/// // A mail server has no such keys, so a call without an answer is not repeated.
/// const SMTP: Provider = Provider::once().timeout(Duration::from_mins(2));
/// ```
///
/// Pass the constant as `via` to `#[effect]`, or to [`Effect::new`](crate::effects::Effect::new). If a call's outcome
/// is unknown and the call cannot safely be repeated, the delivery fails with `Error::EffectUncertain` or
/// `Error::EffectTooOld`, until the outcome is recorded in the [`Ledger`](crate::effects::Ledger).
///
/// # If a worker stops
///
/// | The worker dies, or the answer is lost | keyed | keyed, with `find` | once | once, with `find` |
/// |---|---|---|---|---|
/// | before "started" is committed | called | called | called | called |
/// | after that, before the request | called with the same key | not seen, so the same | uncertain | uncertain, or called after `settles_within` |
/// | after the request, before the result is stored | the provider answers again | found | uncertain | found |
/// | after the result is stored | no call | no call | no call | no call |
/// | after the handler's COMMIT | duplicate | duplicate | duplicate | duplicate |
/// | its lease is over, but it is still alive | the same key twice, one charge | the same | uncertain, until its success arrives | uncertain, then found |
/// | a second worker is rejected meanwhile | no new key | no new key | no new call | no new call |
/// | it is frozen past its lease | it does not send | it does not send | it does not send | it does not send |
/// | the provider's window has passed | too old | `find` decides | | |
///
/// idem checks the lease each time it polls the call. No client can close the gap between that check and the packet,
/// and the check does not reach tasks that your client has spawned. That is why a call to a `once()` provider is not
/// repeated when a lease ends.
///
/// The database's clock measures the window. If that clock steps back between two deliveries, the step hides some of
/// the time between them, and the [`margin`](Self::margin) has to cover it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct Provider {
    window: Option<Duration>,
    margin: Duration,
    pub(crate) settle: Option<Duration>,
    pub(crate) timeout: Duration,
    pub(crate) lease: Duration,
    pub(crate) concurrency: Option<u16>,
}

const HOUR: Duration = Duration::from_hours(1);
const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

impl Provider {
    /// A provider that acts at most once for each idempotency key, and remembers a key for at least `window`. Within
    /// that, less the [`margin`](Self::margin), a call whose outcome is unknown is repeated with the same key.
    pub const fn keyed(window: Duration) -> Self {
        let margin = match window.checked_div(10) {
            Some(tenth) => at_most(tenth, HOUR),
            None => HOUR,
        };
        Self {
            window: Some(at_most(window, CENTURY)),
            margin,
            ..Self::once()
        }
    }

    /// A provider that does not support idempotency keys. A call whose outcome is unknown is never repeated blindly.
    pub const fn once() -> Self {
        Self {
            window: None,
            margin: Duration::ZERO,
            settle: None,
            timeout: Duration::from_secs(20),
            lease: Duration::from_secs(30),
            concurrency: None,
        }
    }

    /// Stops repeating requests this long before the provider's window ends, because a request takes time to arrive and
    /// clocks differ. Default: a tenth of the window, and an hour at most.
    pub const fn margin(mut self, margin: Duration) -> Self {
        self.margin = margin;
        self
    }

    /// Declares that this long after a request could last have been sent, `find` sees it or it will never act. From
    /// then on, [`NotSeen`](crate::effects::Found::NotSeen) allows another call. **If this is too short, the effect
    /// happens twice.** Until then, `find` is asked at growing intervals. Default: never; but for a keyed provider whose
    /// window is over, three hours.
    pub const fn settles_within(mut self, time: Duration) -> Self {
        self.settle = Some(time);
        self
    }

    /// How long a `call` or a `find` may take. Then it is dropped, and its outcome is unknown. Default: 20 seconds.
    pub const fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = at_most(timeout, CENTURY);
        self
    }

    /// How long others wait for a worker that has died or frozen during its call. A call renews its lease whenever a
    /// third has passed, and is dropped if it runs out. It must be much longer than a commit takes. Default: 30 seconds.
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.lease = at_most(lease, CENTURY);
        self
    }

    /// How many calls of one effect this process makes at once, at least one; `find` counts as a call. Handlers share
    /// the bound if their effects have the same name. Default: no bound.
    ///
    /// Further deliveries wait for their turn before anything is recorded, and outside the [`timeout`](Self::timeout).
    /// On a pool, they hold no connection meanwhile.
    pub const fn concurrency(mut self, calls: u16) -> Self {
        self.concurrency = Some(if calls == 0 { 1 } else { calls });
        self
    }

    /// Returns for how long after the first call a request may be sent again with the same idempotency key: the time
    /// for which the provider remembers keys, less a safety margin. `None` if the provider takes no keys.
    pub(crate) const fn usable(&self) -> Option<Duration> {
        match self.window {
            Some(window) => Some(window.saturating_sub(self.margin)),
            None => None,
        }
    }
}

/// The attribute's expansion calls these methods to check a provider's settings at compile time.
#[doc(hidden)]
impl Provider {
    #[must_use]
    pub const fn longest_call(&self) -> Duration {
        self.timeout
    }

    #[must_use]
    pub const fn window(&self) -> Option<Duration> {
        self.window
    }

    #[must_use]
    pub const fn is_keyed(&self) -> bool {
        self.window.is_some()
    }

    #[must_use]
    pub const fn forgets_within(&self, milliseconds: u128) -> bool {
        matches!(self.window, Some(window) if window.as_millis() < milliseconds)
    }

    #[must_use]
    pub const fn outlasts(&self, milliseconds: u128) -> bool {
        matches!(self.usable(), Some(usable) if usable.as_millis() >= milliseconds + self.timeout.as_millis())
    }

    #[must_use]
    pub const fn leaves_time(&self) -> bool {
        !self.timeout.is_zero() && self.lease.as_millis() > 0 && !matches!(self.usable(), Some(Duration::ZERO))
    }
}

const fn at_most(time: Duration, most: Duration) -> Duration {
    if time.as_nanos() < most.as_nanos() { time } else { most }
}
