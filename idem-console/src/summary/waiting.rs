//! Counts the messages in the inbox, and finds those that need attention.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use idem::Backend;
use idem::health::thresholds::{ALERT, LAG, OUTAGE, STALL};
use idem::inbox::{Filter, Group, State};
use idem::operator::Actions;
use idem::replicas::{Note, Replicas};
use sqlx::Pool;

use crate::summary::behind;
use crate::summary::concern::Concern;
use crate::text::{self, at_least};

/// An outage that delays fewer messages is hard to tell from ordinary retries, so it needs attention later.
const MANY_MESSAGES: u64 = 5;

/// Returns a filter for the whole inbox that reads a limited number of rows, so that a page stays fast.
pub(crate) fn first_rows() -> Filter {
    Filter::all().reading_at_most(Filter::OVERVIEW_ROWS)
}

/// How many messages some groups have.
#[derive(Clone, Copy, Default)]
pub(crate) struct Total {
    pub(crate) messages: u64,
    pub(crate) may_be_more: bool,
}

impl Total {
    pub(crate) fn new(groups: &[Group], counts: impl Fn(&Group) -> bool) -> Self {
        let mut total = Self::default();
        for group in groups.iter().filter(|group| counts(group)) {
            total.messages += group.messages;
            total.may_be_more |= group.may_be_more;
        }
        total
    }
}

impl fmt::Display for Total {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}{}",
            text::number(self.messages),
            if self.may_be_more { "+" } else { "" }
        )
    }
}

/// What waits in all inboxes.
#[derive(Default)]
pub(crate) struct Waiting {
    pub(crate) groups: Vec<Group>,
    /// For each group, at the same index, a sample error if the group waits for an outage to end.
    errors: Vec<Option<String>>,
    /// For each queue and handler, the other handlers that wait for it, because they have later messages of its keys.
    held_up: BTreeMap<(String, String), BTreeSet<String>>,
    /// For each queue, the types of the first messages that have long been behind, and name no handler yet.
    types_behind: BTreeMap<String, BTreeSet<String>>,
    causes: behind::Causes,
    /// During an outage, the handlers and sources that have just been resumed, each with how long ago.
    resumed: Vec<(String, Duration)>,
}

impl Waiting {
    pub(super) async fn read<DB: Backend>(pool: &Pool<DB>) -> Result<Self, idem::Error> {
        let groups = first_rows().groups(pool).await?;
        let mut errors = Vec::new();
        for group in &groups {
            let mut entries = Vec::new();
            if group.state == State::Outage
                && let Some(handler) = &group.handler
            {
                let filter = first_rows().queue(&group.queue).handler(handler);
                entries = filter.state(group.state).list(pool, 20).await?;
            }
            errors.push(entries.into_iter().find_map(|entry| entry.error));
        }

        // A sample of each handler's messages shows whom it waits for. That only matters during an outage.
        let mut held_up: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        let has_outage = groups.iter().any(|group| group.state == State::Outage);
        for group in groups.iter().filter(|group| has_outage && group.state == State::Behind) {
            let Some(handler) = &group.handler else { continue };
            let filter = first_rows().queue(&group.queue).handler(handler);
            for entry in filter.state(State::Behind).list(pool, 20).await? {
                if let Some(holder) = entry.held_up_by {
                    held_up
                        .entry((entry.queue, holder))
                        .or_default()
                        .insert(handler.clone());
                }
            }
        }

        let mut types_behind = BTreeMap::new();
        for group in groups
            .iter()
            .filter(|group| group.handler.is_none() && behind::is_long(group))
        {
            let filter = first_rows().queue(&group.queue).handler("");
            let entries = filter.state(State::Behind).list(pool, 20).await?;
            types_behind.insert(
                group.queue.clone(),
                entries.into_iter().map(|entry| entry.topic).collect(),
            );
        }

        let mut resumed = Vec::new();
        if has_outage {
            resumed = Actions::new(pool, "").resumed_within(ALERT).await?;
        }

        Ok(Self {
            resumed,
            causes: behind::Causes::read(pool, &groups).await?,
            groups,
            errors,
            held_up,
            types_behind,
        })
    }

    /// Returns the groups' concerns, except for groups that wait because of a rate, a pause or a missing handler.
    pub(super) fn concerns(&self, replicas: &Replicas) -> Vec<Concern> {
        let groups = self.groups.iter().zip(&self.errors);
        groups
            .filter(|(group, _)| !is_explained(group, replicas))
            .filter_map(|(group, error)| Some(self.concern(group, replicas)?.because_of_outage(error.clone())))
            .collect()
    }

    /// Whether this part of a service is stalled by a handler's outage that is left to [`concerns`](Self::concerns).
    pub(super) fn explains_stall(&self, replicas: &Replicas, part: &str, stall: &Note) -> bool {
        let is_brief = stall.handler.is_some() && stall.seconds < ALERT.as_secs();
        let waits_for_it = |group: &Group| {
            group.state == State::Outage
                && part.strip_prefix("consumer ") == Some(&group.queue)
                && stall.handler == group.handler
                && !is_explained(group, replicas)
        };
        stall.is_outage && (is_brief || self.groups.iter().any(waits_for_it))
    }

    /// Returns a concern if a group of the inbox's messages, which share a handler and a state, needs an operator's
    /// attention. That is so if they wait for a long outage, are long overdue, or are held up by a wrong clock.
    fn concern(&self, group: &Group, replicas: &Replicas) -> Option<Concern> {
        let whose = group.handler.as_ref().unwrap_or(&group.queue);
        let is_sibling = |other: &Group| other.queue == group.queue && other.handler == group.handler;
        let has_outage = |other: &Group| is_sibling(other) && other.state == State::Outage;

        // For an outage, count the handler's messages in every state but "delayed", because the outage stops them all.
        let total = Total::new(&self.groups, |other| match group.state {
            State::Outage => is_sibling(other) && other.state != State::Delayed,
            state => is_sibling(other) && other.state == state,
        });

        let messages = at_least(total.messages, total.may_be_more, "message");
        let is_wide = total.messages >= MANY_MESSAGES;
        let long = if is_wide { OUTAGE } else { ALERT };
        let is_read = replicas.live().next().is_some() && !replicas.lacks_process(&group.queue, None);
        let late = if is_read { LAG } else { STALL };
        let concern = match group.state {
            State::Outage if self.length_of_outage(group) >= long => {
                let mut what = format!("An outage is delaying {messages} for `{whose}`");
                let mut next_step =
                    "Check the error. Processing resumes automatically once the outage is over.".to_owned();
                if let Some(others) = self.held_up.get(&(group.queue.clone(), whose.clone())) {
                    let others: Vec<&str> = others.iter().map(String::as_str).collect();
                    what = format!("{what}, which holds up `{}`", others.join("` and `"));
                    next_step = format!(
                        "{next_step} Later messages with the same ordering keys wait until then. If they do not depend \
                         on `{whose}`, route that handler with `on_lagging`."
                    );
                }
                Concern::new("inbox_outage", what, &next_step)
            }
            State::Ready if !is_read && is_left_to_workers(group, replicas) => Concern::new(
                "inbox_lag",
                format!("No worker reads the inbox `{whose}`, which has {messages} pending"),
                "Start a worker. If one is running, give it and the web process the same namespace and inbox.",
            ),
            // Do not report a lag that the same handler's outage already explains.
            State::Ready if group.overdue > late && !self.groups.iter().any(has_outage) => Concern::new(
                "inbox_lag",
                format!(
                    "`{whose}` is {} behind, with {messages} pending",
                    text::duration(group.overdue)
                ),
                "Start your service, or check its health. If it is only busy, run more processes.",
            ),
            State::Behind if behind::is_long(group) && !self.explains_behind(group, replicas) => Concern::new(
                "inbox_lag",
                format!(
                    "`{whose}` has {messages} waiting behind earlier ones with the same ordering key, the oldest for {}",
                    text::duration(group.oldest)
                ),
                self.causes.next_step(replicas, group)?,
            ),
            State::Postdated => Concern::new(
                "inbox_clock",
                format!("The database's clock has gone back, which holds up {messages} for `{whose}`"),
                "If the clock is wrong, correct it. If it is correct, release the messages with `idem inbox run \
                 --state postdated`.",
            ),
            _ => return None,
        };

        let concern = concern.counting(total.messages, total.may_be_more);
        let concern = concern.about(group.handler.as_ref());
        Some(concern.shown_by("idem inbox status", "/inbox", "See the inbox"))
    }

    /// Returns for how long a group's outage is known to have lasted. Failures from before a pause do not count.
    fn length_of_outage(&self, group: &Group) -> Duration {
        let is_own = |name: &String| *name == group.queue || group.handler.as_ref() == Some(name);
        let resumed = self.resumed.iter().filter(|(name, _)| is_own(name));
        resumed.map(|(_, ago)| *ago).fold(group.oldest, Duration::min)
    }

    /// Whether messages that are behind are meant to wait, or belong to an outage or a lag that has its own concern.
    fn explains_behind(&self, group: &Group, replicas: &Replicas) -> bool {
        let queue = &group.queue;
        let is_cause = |other: &Group| {
            let held_up = other
                .handler
                .clone()
                .and_then(|holder| self.held_up.get(&(queue.clone(), holder)));
            let holds_it_up = held_up
                .zip(group.handler.as_ref())
                .is_some_and(|(all, own)| all.contains(own));
            other.queue == *queue
                && (other.handler == group.handler || holds_it_up)
                && matches!(other.state, State::Outage | State::Ready)
                && !is_explained(other, replicas)
                && self.concern(other, replicas).is_some()
        };
        let is_meant = if let Some(handler) = &group.handler {
            behind::is_meant_to_wait(replicas, queue, handler)
        } else {
            let mut types = self.types_behind.get(queue).into_iter().flatten();
            types.all(|topic| behind::is_type_meant_to_wait(replicas, queue, topic))
        };
        is_meant || self.groups.iter().any(is_cause)
    }
}

/// Whether a running web process counts on workers to take these messages.
fn is_left_to_workers(group: &Group, replicas: &Replicas) -> bool {
    let mut inboxes = replicas.live().flat_map(|process| &process.report.inboxes_for_workers);
    inboxes.any(|inbox| *inbox == group.queue)
}

/// Whether the group waits for its rate, a pause or a missing handler. The last two have concerns of their own.
fn is_explained(group: &Group, replicas: &Replicas) -> bool {
    let is_unhandled = group.handler.is_some() && replicas.lacks_process(&group.queue, group.handler.as_deref());
    is_unhandled || replicas.pauses_group(group) || replicas.paces_group(group)
}
