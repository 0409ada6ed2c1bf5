//! Sets up the simulated service, and runs its handlers' transactions under the simulation's injected faults.

use std::collections::BTreeMap;
use std::time::Duration;

use idem::Verdict;
use idem::failures::Reason;
use idem::internal::Culprit;
use tokio::time::Instant;

use super::{BILL, DONE, Ledger, MAIL, STATS, Script, Topic, again};
use crate::delivery::handler::Judgement;
use crate::testing::simulation::world::{Fault, Kind, WorldState};

impl WorldState {
    /// Makes the consumer part of a service, with the handlers and the faults that only a service has.
    pub(in crate::testing::simulation) fn add_service(&mut self, seed: u64) {
        use Fault::{AnswersLost, Deploy, HandlerPaused, InboxFull, MailDown, MailHangs, ReportsFail};
        use Topic::{Audited, Ignored, Paid, Refunded, Viewed};
        let mut random = fastrand::Rng::with_seed(!seed);

        // Keep three of the general faults, and add each of a service's own with a chance of two in three.
        self.faults.truncate(3);
        for fault in [
            MailDown,
            InboxFull,
            AnswersLost,
            HandlerPaused,
            Deploy,
            ReportsFail,
            MailHangs,
        ] {
            if random.u8(..3) > 0 {
                let from = self.start + Duration::from_secs(random.u64(1..500));
                self.faults
                    .push((fault, from..from + Duration::from_secs(random.u64(1..240))));
            }
        }

        // Vary for how long the broker can take a message back.
        self.longest_delay = [Duration::MAX, Duration::MAX, Duration::from_secs(5), Duration::ZERO][random.usize(..4)];

        // Give each message a type, and each of its handlers a script of results.
        let mut topics = Vec::new();
        let mut calls = BTreeMap::new();
        for (number, message) in self.messages.iter_mut().enumerate() {
            let topic = [
                Paid, Paid, Paid, Refunded, Viewed, Viewed, Viewed, Viewed, Ignored, Audited,
            ][random.usize(..10)];
            // Make most `Viewed` messages small, and give them one of two keys of their own, so that several with the
            // same key are in the process together. The rest keep a key that they share with payments, so that handlers
            // have to wait for each other.
            if topic == Viewed && number % 4 != 0 {
                message.key = 8 + message.key % 2;
                message.size = 10;
            }
            message.kind = Kind::Good;
            for handler in topic.handlers() {
                let script = Script::random(&mut random);
                if !script.succeeds() {
                    message.kind = Kind::Flaky;
                }
                calls.insert((number, *handler), script);
            }
            topics.push(topic);
        }
        self.service = Some(Ledger {
            has_inbox: seed % 6 < 4,
            overtakes_missing_rows: random.bool(),
            paused: [BILL, MAIL, STATS][random.usize(..3)],
            is_pause_overtaken: seed % 8 == 7,
            lagging: if random.bool() { vec![MAIL] } else { Vec::new() },
            has_slow_calls: false,
            timeout: None,
            mail_fails_since: None,
            topics,
            calls,
            in_handler: Vec::new(),
            copies: BTreeMap::new(),
            last_position: 0,
            row_missing_at: BTreeMap::new(),
            handed_over: Vec::new(),
            unrouted: Vec::new(),
        });
    }

    /// Replaces the service's faults with one long hang of `mail`. The service gets an inbox, which fairness needs, and no
    /// order, because a message may wait for an earlier one of its key for any time.
    pub(in crate::testing::simulation) fn keep_only_a_hang(&mut self) {
        self.faults = vec![(Fault::MailHangs, self.start..self.start + Duration::from_mins(10))];
        self.is_ordered = false;
        self.ledger().has_inbox = true;
    }

    /// Fails if only `mail` hangs, and another handler has not been called for a message that is a minute old. That
    /// handler's own scripted failures can pause it for half of that time.
    pub(in crate::testing::simulation) fn check_starvation(&self) -> Result<(), String> {
        let (Some(ledger), [(Fault::MailHangs, _)]) = (&self.service, &self.faults[..]) else {
            return Ok(());
        };
        for (&(number, handler), call) in &ledger.calls {
            if handler != MAIL && !call.was_called && self.messages[number].published.elapsed() > Duration::from_mins(1)
            {
                return Err(format!("`{handler}` starves: it has not got message {number}"));
            }
        }
        Ok(())
    }

    #[expect(clippy::expect_used, reason = "only the parts of a service call it")]
    pub(in crate::testing::simulation) fn ledger(&mut self) -> &mut Ledger {
        self.service.as_mut().expect("the consumer is part of a service")
    }

    /// Runs a handler's transaction.
    pub(in crate::testing::simulation) fn run_call(
        &mut self,
        number: usize,
        handler: &'static str,
        attempt: u32,
    ) -> Judgement {
        let (verdict, culprit) = self.next_verdict(number, handler);
        self.record(format!("call {handler} for {number}, attempt {attempt}: {verdict:?}"));
        if matches!(verdict, Verdict::Acknowledge { .. }) {
            self.finish_call(number, handler);
        }
        Judgement {
            verdict,
            error: format!("{} in {handler}", verdict.reason()),
            culprit,
            given_up: None,
            asks_for_delay: false,
            open_error: None,
            is_duplicate: false,
        }
    }

    /// Returns the result of the handler's next call for this message: an outage if a fault says so, and otherwise the
    /// next entry of its script.
    fn next_verdict(&mut self, number: usize, handler: &'static str) -> (Verdict, Culprit) {
        if self.has(Fault::DatabaseDown) {
            return (again(5000, Reason::Outage), Culprit::Database);
        }
        let is_provider_down = handler == MAIL && self.has(Fault::MailDown);
        let times_out = handler == MAIL && self.has(Fault::MailTimesOut);
        let ledger = self.ledger();
        let Some(call) = ledger
            .calls
            .get_mut(&(number, handler))
            .filter(|call| !call.is_finished)
        else {
            // The handler has already finished this message, so it is a duplicate.
            return (DONE, Culprit::Other);
        };
        if is_provider_down || times_out {
            ledger.mail_fails_since.get_or_insert_with(Instant::now);
            let reason = if times_out { Reason::Undecided } else { Reason::Outage };
            return (again(5000, reason), Culprit::Other);
        }
        let (verdict, culprit) = call.failures.pop().unwrap_or((call.end, Culprit::Other));
        call.has_failed_for_good = matches!(verdict, Verdict::DeadLetter { .. });
        call.ended_at = Some(Instant::now());
        if verdict != DONE {
            call.failed_at = call.ended_at;
        }

        // Note whether this failure lets later messages of the key go first, so that the check of the order allows it.
        let overtakes_missing_rows = ledger.has_inbox && ledger.overtakes_missing_rows;
        if verdict.reason() == Reason::Early || (culprit == Culprit::MissingRow && overtakes_missing_rows) {
            call.may_be_overtaken = true;
        }
        (verdict, culprit)
    }

    /// Commits a handler's success or its dead letter. If `consumer` is none of the handlers, this is the dead letter
    /// of a message that matches no route.
    pub(in crate::testing::simulation) fn finish_call(&mut self, number: usize, consumer: &str) {
        let Some(handler) = [BILL, MAIL, STATS].into_iter().find(|handler| *handler == consumer) else {
            self.ledger().unrouted.push(number);
            return;
        };

        // Look for an earlier message of the key that should have finished first, for another handler or for this one.
        let overtaken_other = self.overtaken_handler(number, handler);
        let Some(ledger) = &mut self.service else { return };
        let key = self.messages[number].key;
        let is_ahead = |earlier: &usize| self.messages[*earlier].key == key && ledger.holds_key(*earlier, handler);
        let overtaken = (0..number).find(is_ahead);
        let Some(call) = ledger.calls.get_mut(&(number, handler)) else {
            return;
        };

        // Either is a violation, unless this call is a duplicate or the consumer has no order.
        let was_finished = std::mem::replace(&mut call.is_finished, true);
        self.require(was_finished || !self.is_ordered || overtaken.is_none(), || {
            format!("message {number} is out of order for `{handler}`: {overtaken:?} is unfinished")
        });
        self.require(was_finished || !self.is_ordered || overtaken_other.is_none(), || {
            format!("message {number} has overtaken another handler: {overtaken_other:?} is unfinished")
        });
    }

    /// Records a violation if this timer starts although a handler has yet to finish an earlier message of its key, and
    /// one of the timer's own handlers would wait for that. A missing row is no excuse.
    pub(in crate::testing::simulation) fn check_start_of_timer(&mut self, number: usize, asked_at: Instant) {
        let Some(ledger) = &self.service else { return };
        let own = ledger.topics[number].handlers();
        let is_awaited = |earlier: usize, other: &'static str| {
            let is_paused = other == ledger.paused && self.has_had(Fault::HandlerPaused, asked_at);
            let passes_pause =
                ledger.is_pause_overtaken || own.contains(&other) && Topic::Paid.handlers().contains(&other);
            let theirs = ledger.topics[earlier].handlers();
            let depends = own.contains(&other) || own.iter().any(|handler| !theirs.contains(handler));
            depends && !(is_paused && passes_pause) && !ledger.lagging.contains(&other)
        };
        let overtaken = (0..number).find(|earlier| {
            let mut others = ledger.topics[*earlier].handlers().iter();
            self.messages[*earlier].key == self.messages[number].key
                && others.any(|other| ledger.holds_key(*earlier, other) && is_awaited(*earlier, other))
        });
        self.require(overtaken.is_none(), || {
            format!("timer {number} starts too soon: {overtaken:?} is unfinished")
        });
    }

    /// Finds an earlier message of the key that another handler should have finished before this call. Returns that
    /// message's number and that handler.
    fn overtaken_handler(&self, number: usize, handler: &'static str) -> Option<(usize, &'static str)> {
        let ledger = self.service.as_ref()?;
        let message = &self.messages[number];
        // With an inbox, a message may overtake a handler that is routed with `on_lagging`. It may also overtake one
        // whose query found no row, or whose pause allows that, at any time since the message was published.
        let is_excused = |other: &'static str| {
            let was_paused = other == ledger.paused && self.has_had(Fault::HandlerPaused, message.published);
            let may_pass_pause = ledger.is_pause_overtaken || ledger.topics[number].handlers().contains(&other);
            let missed_row_at = ledger.row_missing_at.get(&(message.key, other));
            let has_missed_row = missed_row_at.is_some_and(|at| *at >= message.published);
            let is_lagging = ledger.lagging.contains(&other);
            ledger.has_inbox && (was_paused && may_pass_pause || has_missed_row || is_lagging)
        };
        for earlier in (0..number).filter(|earlier| self.messages[*earlier].key == message.key) {
            let others = ledger.topics[earlier].handlers();
            if others.contains(&handler) {
                continue;
            }
            for &other in others {
                if ledger.holds_key(earlier, other) && !is_excused(other) {
                    return Some((earlier, other));
                }
            }
        }
        None
    }
}
