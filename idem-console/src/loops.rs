//! The trait through which the console shows and pauses the background tasks of the service in which it runs.

use idem::health::Condition;

/// The loops of a service, for the overview. The `Monitor` of `idem-consume`'s service implements this.
pub trait Loops: Send + Sync {
    /// The state of each loop. This must not wait for anything.
    fn loops(&self) -> Vec<Loop>;

    /// Pauses or resumes the loop with this name. Returns `false` if there is none that can be paused.
    fn set_paused(&self, name: &str, is_paused: bool) -> bool;
}

/// The state of one loop.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Loop {
    /// The loop's name, such as `relay`.
    pub name: String,
    /// Why the loop is not healthy.
    pub stall: Option<Condition>,
    /// Work that takes or waits long.
    pub wait: Option<Condition>,
    /// The last time that the loop's broker was found to have dropped messages.
    pub last_loss: Option<Condition>,
    /// Whether the loop is paused. `None` if it cannot be paused.
    pub is_paused: Option<bool>,
}
