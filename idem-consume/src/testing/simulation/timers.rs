//! Makes the simulated broker an inbox with timers, and checks that no timer starts while an earlier message could still
//! cancel it.

use std::time::Duration;

use idem::Received;
use tokio::time::sleep;

use super::safeguards::Safeguards;
use super::world::{Timer, World, WorldState};
use crate::delivery::shared::ServiceParts;

impl WorldState {
    /// Gives the service an inbox and an order, and turns every fifth message into a timer.
    pub(super) fn add_timers(&mut self) {
        self.is_ordered = true;
        self.ledger().has_inbox = true;
        for message in self.messages.iter_mut().step_by(5) {
            message.timer = Some(Timer::Held);
        }
    }

    /// Whether the message is a timer that has not started, or is behind one that holds its key.
    pub(super) fn waits_for_timer(&self, number: usize) -> bool {
        let message = &self.messages[number];
        let mut earlier = self.messages[..number].iter().filter(|other| other.key == message.key);
        message.timer.is_some_and(|timer| timer != Timer::Started)
            || earlier.any(|other| other.timer == Some(Timer::Held))
    }

    /// Whether the message is a timer that has not started, and is first among the inbox's rows with its key.
    fn is_first_timer(&self, number: usize) -> bool {
        let message = &self.messages[number];
        let rank = |number: usize| (self.messages[number].timer == Some(Timer::Yielding), number);
        let in_lane = |other: &usize| {
            let other = &self.messages[*other];
            other.key == message.key && !other.is_acknowledged && !other.published.elapsed().is_zero()
        };
        let first = (0..self.messages.len())
            .filter(in_lane)
            .min_by_key(|other| rank(*other));
        first == Some(number) && message.timer.is_some_and(|timer| timer != Timer::Started)
    }
}

impl World {
    /// Does what the inbox's subscription does with the timers that are first of their keys. It never returns.
    pub(super) async fn release_timers(&self, service: &ServiceParts, safeguards: Safeguards) {
        let count = self.state().messages.len();
        loop {
            sleep(Duration::from_secs(1)).await;
            for number in 0..count {
                if self.state().is_first_timer(number) {
                    self.release_timer(number, service, safeguards).await;
                }
            }
        }
    }

    async fn release_timer(&self, number: usize, service: &ServiceParts, safeguards: Safeguards) {
        let key = [self.state().messages[number].key];
        let message = Received::new([u8::try_from(number).unwrap_or_default()]);
        let timer = crate::brokers::Timer {
            message: &message,
            key: &key,
            time: 0,
        };
        let asked_at = tokio::time::Instant::now();
        let Ok(wait) = service.wait_of_timer(timer).await else {
            return;
        };
        let mut state = self.state();
        match wait.filter(|_| safeguards.holds_timers) {
            Some(wait) if wait.first.is_row_missing => {
                state.record(format!("timer {number} yields to `{}`", wait.handler));
                state.messages[number].timer = Some(Timer::Yielding);
                state.ledger().let_overtake(number);
            }
            Some(wait) => state.record(format!("timer {number} is held by `{}`", wait.handler)),
            None => {
                state.check_start_of_timer(number, asked_at);
                state.messages[number].timer = Some(Timer::Started);
                self.1.notify_one();
            }
        }
    }
}
