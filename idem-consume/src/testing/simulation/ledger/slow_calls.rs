//! Gives the calls random durations, and checks that a message's handlers keep their order, and that nobody waits for a
//! lagging one.

use std::time::Duration;

use idem::failures::Reason;
use idem::internal::Culprit;

use super::{BILL, MAIL, STATS, Topic};
use crate::testing::simulation::world::{Fault, WorldState};

/// How long a message may stay in the process once only its lagging handler has work left.
const LONGEST_HOLD: Duration = Duration::from_secs(5);

impl WorldState {
    /// Keeps only the faults and failures that give no handler a reason to be overtaken, except by its own failure.
    pub(in crate::testing::simulation) fn make_calls_slow(&mut self, seed: u64) {
        let mut random = fastrand::Rng::with_seed(seed);
        let is_kept = |fault| matches!(fault, Fault::Restart | Fault::InboxFull | Fault::AnswersLost);
        self.faults.retain(|(fault, _)| is_kept(*fault) && seed % 5 < 3);

        let ledger = self.ledger();
        ledger.has_slow_calls = true;
        if random.bool() {
            ledger.lagging.push(STATS);
        }
        for call in ledger.calls.values_mut() {
            let longest = [10, 300, 1000, 8000][random.usize(..4)];
            call.duration = Duration::from_millis(random.u64(1..longest));
            call.failures
                .retain(|(verdict, culprit)| verdict.reason() == Reason::Failed && *culprit == Culprit::Other);
        }

        // Let one call of `bill` take longer than a call without a timeout is waited for.
        let paid = ledger.topics.iter().position(|topic| *topic == Topic::Paid);
        if let Some(call) = paid.and_then(|number| ledger.calls.get_mut(&(number, BILL)))
            && seed % 5 == 4
        {
            call.duration = Duration::from_secs(100);
            call.failures.clear();
            ledger.timeout = Some(Duration::from_mins(10));
        }
    }

    /// Records a violation if `mail` starts although `bill` has neither finished the message, nor is in trouble.
    pub(in crate::testing::simulation) fn check_order_of_handlers(&mut self, number: usize, handler: &str) {
        let Some(ledger) = self
            .service
            .as_ref()
            .filter(|ledger| ledger.has_slow_calls && handler == MAIL)
        else {
            return;
        };
        let message = &self.messages[number];
        let has_failed = |earlier: usize| {
            let call = ledger.calls.get(&(earlier, BILL));
            let was_waiting = call.is_some_and(|call| {
                call.failed_at.is_some() && (!call.is_finished || call.ended_at >= Some(message.published))
            });
            was_waiting && (earlier == number || self.is_ordered && self.messages[earlier].key == message.key)
        };
        let may_start = ledger.is_finished(number, BILL) || (0..=number).any(has_failed);
        self.require(may_start, || {
            format!("`mail` has overtaken `bill` for message {number}")
        });
    }

    /// Fails if a message is still in the process, and so holds up its key, long after only its lagging `mail` was left.
    pub(in crate::testing::simulation) fn check_lagging(&self) -> Result<(), String> {
        let Some(ledger) = &self.service else { return Ok(()) };
        if !ledger.has_slow_calls || !ledger.has_inbox || !ledger.lagging.contains(&MAIL) || !self.faults.is_empty() {
            return Ok(());
        }
        for (number, message) in self.messages.iter().enumerate() {
            if ledger.topics[number] != Topic::Paid || message.is_acknowledged || message.holder.is_none() {
                continue;
            }
            let bill = &ledger.calls[&(number, BILL)];
            let waits_since = bill.ended_at.filter(|_| bill.is_finished && bill.failed_at.is_none());
            if waits_since.is_some_and(|since| since.elapsed() > LONGEST_HOLD) {
                return Err(format!("message {number} waits for its lagging handler"));
            }
        }
        Ok(())
    }
}
