//! What an operator asks to rerun, and what that would do.

use std::ops::Range;
use std::time::SystemTime;

use crate::backend::operations::Table;
use crate::features::finished::entry::Finished;
use crate::util::finding::counted;

/// Selects the finished messages that one handler is to run again.
#[derive(Debug, Clone)]
#[must_use]
pub struct Rerun {
    pub(super) handler: String,
    pub(super) period: Range<SystemTime>,
    pub(super) selection: Selection,
    pub(super) releases: Releases,
    pub(super) payload: Option<Payload>,
    pub(super) takes_business_keys: bool,
    pub(super) takes_earlier_reruns: bool,
}

/// Which of a period's messages are selected.
#[derive(Debug, Clone)]
pub(super) enum Selection {
    All,
    Digest(String),
    Ids(Vec<String>),
}

/// Which releases' calls are selected.
#[derive(Debug, Clone)]
pub(super) enum Releases {
    /// The period must not have several.
    TheOnlyOne,
    Named(Vec<String>),
    All,
}

/// Which payload runs again, if a claim's messages were kept with different ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Payload {
    /// The first one that the handler has processed.
    First,
    /// The one that has arrived last, such as a corrected event that was skipped as a duplicate.
    Latest,
}

impl Rerun {
    /// The messages whose claims the handler with this `consumer` has made in a period.
    pub fn period(handler: &str, period: Range<SystemTime>) -> Self {
        Self {
            handler: handler.to_owned(),
            period,
            selection: Selection::All,
            releases: Releases::TheOnlyOne,
            payload: None,
            takes_business_keys: false,
            takes_earlier_reruns: true,
        }
    }

    /// The message with this [digest](Finished::digest), if its claim was made before this time. Its business key is removed too.
    pub fn message(handler: &str, digest: &str, before: SystemTime) -> Self {
        Self {
            selection: Selection::Digest(digest.to_owned()),
            takes_business_keys: true,
            ..Self::period(handler, SystemTime::UNIX_EPOCH..before)
        }
    }

    /// Selects only the messages with these ids.
    pub fn ids(mut self, ids: Vec<String>) -> Self {
        self.selection = Selection::Ids(ids);
        self
    }

    /// Selects only the messages that one of these [releases](crate::operator::FinishedCall::release) has processed. `unknown`
    /// stands for those without one. By default, a whole period is refused if it has several releases.
    pub fn releases(mut self, names: Vec<String>) -> Self {
        self.releases = Releases::Named(names);
        self
    }

    /// Selects the messages of all releases.
    pub fn all_releases(mut self) -> Self {
        self.releases = Releases::All;
        self
    }

    /// Which payload runs again. By default, the rerun is refused if any claim's messages were kept with different ones.
    pub fn payload(mut self, payload: Payload) -> Self {
        self.payload = Some(payload);
        self
    }

    /// Whether to include the messages with a business key, and remove that claim too. Default: no.
    pub fn business_keys(mut self, are_included: bool) -> Self {
        self.takes_business_keys = are_included;
        self
    }

    /// Whether to include the messages that have been rerun before. Default: yes.
    ///
    /// Leave them out if the period's end moves with the clock. Otherwise repeating the action would select the claims that it has
    /// caused itself.
    pub fn earlier_reruns(mut self, are_included: bool) -> Self {
        self.takes_earlier_reruns = are_included;
        self
    }
}

/// How much of a period a rerun leaves out, by reason.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct LeftOut {
    /// Claims of messages that are dead letters, or were dropped.
    pub unprocessed: u64,
    /// Claims whose messages were not kept, have expired, were too large, or have been erased.
    pub not_kept: u64,
    /// Messages whose claims have been pruned or removed, for example by a rerun that has not run them yet.
    pub without_claim: u64,
    /// Messages with a business key, unless those were asked for.
    pub business_keys: u64,
    /// Messages whose source no process has reported with this handler and an inbox.
    pub without_inbox: u64,
    /// Messages that have been rerun already.
    pub rerun_before: u64,
    /// Messages that another release has processed than those that were named.
    pub other_releases: u64,
}

impl LeftOut {
    /// Describes each count that is not zero, as in "2 messages with a business key".
    #[must_use]
    pub fn reasons(&self) -> Vec<String> {
        let all = [
            (self.unprocessed, "claim", "of dead or dropped messages"),
            (
                self.not_kept,
                "claim",
                "of messages that are not kept, or only without their payload",
            ),
            (self.without_claim, "message", "whose claim has been pruned or removed"),
            (self.business_keys, "message", "with a business key"),
            (
                self.without_inbox,
                "message",
                "from a source that no process has reported with an inbox and this handler",
            ),
            (self.rerun_before, "message", "from an earlier rerun"),
            (self.other_releases, "message", "that another release has processed"),
        ];
        let some = all.into_iter().filter(|(count, ..)| *count > 0);
        some.map(|(count, noun, reason)| format!("{} {reason}", counted(count, noun)))
            .collect()
    }
}

/// A message that is to run again, with the keys of its claims in the period.
#[derive(Debug)]
pub(super) struct PlannedMessage {
    pub(super) message: Finished,
    pub(super) keys: Vec<String>,
    /// If it has a business key, its own key. As a duplicate, it may have claimed that after the period.
    pub(super) own_keys: Vec<String>,
    pub(super) first_run_at: SystemTime,
    pub(super) rerun_at: Option<SystemTime>,
}

/// The finished messages that are about to be queued for one handler again.
#[derive(Debug)]
#[non_exhaustive]
pub struct RerunPlan {
    /// What is left out.
    pub left_out: LeftOut,
    /// If the period begins before the oldest message that is kept for this handler, when that one was kept.
    pub kept_since: Option<SystemTime>,
    /// When any of the selected messages was last rerun, if that was after the period.
    pub rerun_at: Option<SystemTime>,
    /// How many of the messages run with another payload than last time.
    pub(super) other_payloads: u64,
    /// In the order in which the handler ran them.
    pub(super) messages: Vec<PlannedMessage>,
    pub(super) handler: String,
    pub(super) is_paused: bool,
    pub(super) tables: Vec<Table>,
    /// The condition for the handler's claims in the period.
    pub(super) condition: String,
}

impl RerunPlan {
    /// The messages, without their payloads and calls, in the order in which they are queued.
    pub fn messages(&self) -> impl ExactSizeIterator<Item = &Finished> {
        self.messages.iter().map(|planned| &planned.message)
    }

    /// Describes what the rerun would do, in whole sentences. Backticks mark code.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let handler = &self.handler;
        let mut sentences = vec![
            format!(
                "`{handler}` runs these messages again in their order, and no other handler does. Nothing is undone, so work \
                 that was correct happens twice."
            ),
            "Newer messages with the same ordering keys have already run, and these come after them.".to_owned(),
            "An effect that is done keeps its result, and is not called again.".to_owned(),
            "Events and jobs with derived ids keep them, so receivers that have had them skip them.".to_owned(),
            "A delayed job that was cancelled outside a message's handler is sent again.".to_owned(),
        ];
        if self.other_payloads > 0 {
            let messages = counted(self.other_payloads, "message");
            sentences.push(format!("For {messages}, the payload is another one than last time."));
        }
        if self.is_paused {
            sentences.push("The handler is paused, so the messages wait in the inbox until you resume it.".to_owned());
        }
        sentences
    }
}
