//! Checks the health in both directions: stuck work is reported under its handler's name, and nothing else is reported.

use std::time::Duration;

use idem::failures::Reason;
use idem::health::Condition;

use super::{BILL, MAIL};
use crate::health::status::Health;
use crate::testing::simulation::safeguards::STALL_AFTER;
use crate::testing::simulation::world::{Fault, Kind, WorldState};

impl WorldState {
    /// Turns every fault into a restart, and keeps only a few failures that use up attempts.
    pub(in crate::testing::simulation) fn make_ordinary(&mut self) {
        for (fault, time) in &mut self.faults {
            *fault = Fault::Restart;
            time.end = time.start + Duration::from_secs(30);
        }
        for message in &mut self.messages {
            if message.kind == Kind::Suspended {
                message.kind = Kind::Flaky;
            }
        }
        for call in self.service.iter_mut().flat_map(|ledger| ledger.calls.values_mut()) {
            call.failures.retain(|(verdict, _)| verdict.reason() == Reason::Failed);
            call.failures.truncate(3);
        }
    }

    /// Replaces the faults with one that stops `mail` for minutes.
    pub(in crate::testing::simulation) fn stop_only_mail(&mut self, seed: u64) {
        self.make_ordinary();
        let (fault, from) = match seed % 5 {
            0 => {
                self.keep_only_a_hang();
                (Fault::MailHangs, self.start)
            }
            1 | 2 => (Fault::MailDown, self.messages[20].published),
            _ => (Fault::MailTimesOut, self.messages[20].published),
        };
        self.faults = vec![(fault, from..from + 3 * STALL_AFTER)];
    }

    /// Whether the faults are over, and all work is done.
    pub(in crate::testing::simulation) fn is_at_rest(&self) -> bool {
        self.faults.iter().all(|(_, time)| !time.end.elapsed().is_zero())
            && self.check_settled(true).is_ok()
            && self.service.as_ref().is_none_or(|ledger| ledger.copies.is_empty())
    }

    /// Fails if a loop reports anything, other than being down during a restart.
    pub(in crate::testing::simulation) fn check_quiet(&self, loops: &[Health]) -> Result<(), String> {
        let is_up = |health: &&Health| health.is_connected || !self.has(Fault::Restart);
        let mut all = loops.iter().filter(is_up).flat_map(alarms);
        match all.find(|alarm| !is_about_failures(alarm)) {
            Some(alarm) => Err(format!("a false alarm: {}", alarm.reason)),
            None => Ok(()),
        }
    }

    /// Fails if another handler is blamed, or if `mail` is stuck past its threshold and no alarm says so.
    pub(in crate::testing::simulation) fn check_named(&self, loops: &[Health]) -> Result<(), String> {
        let all = || loops.iter().flat_map(alarms);
        let is_about_another = |alarm: &&Condition| alarm.handler.as_ref().is_some_and(|name| name != MAIL);
        if let Some(alarm) = all().filter(is_about_another).find(|alarm| !is_about_failures(alarm)) {
            return Err(format!("the wrong handler is named: {}", alarm.reason));
        }
        match self.due_alarm() {
            Some(words) if !all().any(|alarm| alarm.reason.contains(words)) => Err(format!("no alarm says: {words}")),
            _ => Ok(()),
        }
    }

    /// Returns the words that an alarm must have by now.
    fn due_alarm(&self) -> Option<&'static str> {
        let ledger = self.service.as_ref()?;
        if self.has(Fault::MailHangs) {
            let waits_since = ledger.calls.iter().filter_map(|(&(number, handler), call)| {
                if handler != MAIL || call.was_called {
                    return None;
                }
                ledger.calls[&(number, BILL)].ended_at
            });
            // A call that has made way only waits in the process again once the inbox has delivered its copy.
            let is_stuck = waits_since.min()?.elapsed() > STALL_AFTER + Duration::from_secs(10);
            return is_stuck.then_some("`mail` is stuck");
        }

        let failing = ledger.mail_fails_since?.elapsed();
        if self.has(Fault::MailDown) && failing > Duration::from_secs(10) {
            let words = if ledger.has_inbox {
                "`mail` waits for an outage"
            } else {
                "in mail"
            };
            return Some(words);
        }
        (self.has(Fault::MailTimesOut) && failing > STALL_AFTER + Duration::from_secs(10)).then_some("in mail")
    }
}

fn alarms(health: &Health) -> impl Iterator<Item = &Condition> {
    let named = health.wait.iter().filter(|wait| wait.attention.is_some());
    health.stall.iter().chain(named)
}

/// Whether the alarm names a handler for which three messages have failed in a row, as flaky ones do now and then.
fn is_about_failures(alarm: &Condition) -> bool {
    alarm.attention.is_some() && alarm.reason.contains("messages have failed in")
}
