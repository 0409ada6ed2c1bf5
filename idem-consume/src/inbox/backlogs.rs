//! Sets the types of a busy handler apart while it has a backlog, so that the other handlers' messages are leased beside
//! them and not after them.
//!
//! Types that lead to the same handlers form a *group*. A group that is set apart has its own room in the
//! [window](Window), and its own search of the table. All other types are *the rest*.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use idem::internal::TypeGroup;
use tokio::time::Instant;

use crate::brokers::TypeGroups;
use crate::inbox::window::Window;

/// Groups are set apart once the rest has had no room, or more rows than room, for this long.
const PATIENCE: Duration = Duration::from_millis(100);

/// These bound the size of a search's statement. Further types stay in the rest.
const MOST_TYPES: usize = 400;
const MOST_GROUPS: usize = 32;

/// The group of a type that cannot be set apart.
const UNGROUPED: u64 = u64::MAX;

pub(super) struct Backlogs {
    /// `None` if the consumer has only one handler.
    group_of: Option<TypeGroups>,
    /// The group of each type that has been leased or held.
    types: HashMap<String, u64>,
    apart: BTreeMap<u64, Backlog>,
    /// Whether the last search of the rest may have left rows behind.
    rest_has_more: bool,
    crowded_since: Option<Instant>,
    /// The groups of the timers that the last search has held. Those crowd the rest without being leased.
    holding: BTreeSet<u64>,
}

struct Backlog {
    topics: BTreeSet<String>,
    /// Whether the group's last search may have left rows behind.
    has_more: bool,
}

impl Backlogs {
    pub(super) fn new(group_of: Option<TypeGroups>) -> Self {
        Self {
            group_of,
            types: HashMap::new(),
            apart: BTreeMap::new(),
            rest_has_more: false,
            crowded_since: None,
            holding: BTreeSet::new(),
        }
    }

    /// Returns the group of a row that has been leased or held.
    pub(super) fn group(&mut self, topic: &str) -> u64 {
        let Some(group_of) = &self.group_of else {
            return UNGROUPED;
        };
        if let Some(group) = self.types.get(topic) {
            return *group;
        }
        if self.types.len() >= MOST_TYPES {
            return UNGROUPED;
        }

        let Some(group) = group_of(topic) else { return UNGROUPED };
        self.types.insert(topic.to_owned(), group);
        if let Some(backlog) = self.apart.get_mut(&group) {
            backlog.topics.insert(topic.to_owned());
        }
        group
    }

    pub(super) fn note_held(&mut self, topics: &BTreeSet<String>) {
        self.holding = topics.iter().map(|topic| self.group(topic)).collect();
    }

    /// Returns the groups whose backlog has ended to the rest, and sets those apart that crowd the rest.
    pub(super) fn arrange(&mut self, window: &Window, resting: usize) {
        if self.group_of.is_none() {
            return;
        }
        if self.rest_has_more || self.room_of_rest(window, resting) == 0 {
            if self.crowded_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE {
                self.set_apart(window);
            }
            return;
        }

        // Only merge groups while the rest has no backlog. A group that was set apart again would read past it again.
        self.crowded_since = None;
        let is_crowded = |group: u64| window.room(resting, |other| other == group) == 0;
        self.apart
            .retain(|group, backlog| backlog.has_more || is_crowded(*group));
        if self.apart.is_empty() && self.types.len() >= MOST_TYPES {
            self.types.clear();
        }
    }

    /// Sets apart each group of the rest that has rows in the window, or timers that are being held.
    fn set_apart(&mut self, window: &Window) {
        for &group in window.groups().union(&self.holding) {
            if self.apart.len() >= MOST_GROUPS || self.apart.contains_key(&group) {
                continue;
            }
            let types = self.types.iter().filter(|(_, own)| **own == group);
            let topics: BTreeSet<String> = types.map(|(topic, _)| topic.clone()).collect();
            if !topics.is_empty() {
                self.apart.insert(group, Backlog { topics, has_more: true });
                self.crowded_since = None;
            }
        }
    }

    /// The groups that are set apart, each with its room.
    pub(super) fn groups(&self, window: &Window, resting: usize) -> Vec<TypeGroup<'_>> {
        let groups = self.apart.iter().map(|(&id, backlog)| TypeGroup {
            id,
            topics: &backlog.topics,
            room: window.room(resting, |other| other == id),
        });
        groups.collect()
    }

    pub(super) fn room_of_rest(&self, window: &Window, resting: usize) -> usize {
        window.room(resting, |group| !self.apart.contains_key(&group))
    }

    /// For each group and then for the rest, whether its last search may have left rows behind.
    pub(super) fn has_more(&self) -> Vec<bool> {
        let groups = self.apart.values().map(|backlog| backlog.has_more);
        groups.chain([self.rest_has_more]).collect()
    }

    /// Records the result of a search, in the same order. A part that had no room was not searched.
    pub(super) fn note_search(&mut self, rooms: &[usize], has_more: &[bool]) {
        let groups = self.apart.values_mut().map(|backlog| &mut backlog.has_more);
        let parts = groups.chain([&mut self.rest_has_more]);
        for ((part, room), has_more) in parts.zip(rooms).zip(has_more) {
            *part = *has_more || (*part && *room == 0);
        }
    }
}
