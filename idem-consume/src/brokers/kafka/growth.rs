//! Makes the group rebalance when partitions are added to a topic.
//!
//! In the classic protocol, each member joins again when it sees new partitions, but the broker only rebalances for the
//! group's leader. If the group reads several topics, the leader may read another one, and never notices. So the owner
//! of the topic's first partition leaves the group and joins it again, unless it has been given a new partition.

use std::ops::Range;

use parking_lot::Mutex;

/// What one member knows about partitions that were added to its topic.
#[derive(Default)]
pub(super) struct Growth(Mutex<GrowthState>);

#[derive(Default)]
struct GrowthState {
    /// How many partitions the topic had at the last probe.
    partitions: Option<i32>,
    /// The added partitions, while they may have no owner.
    added: Range<i32>,
    step: Step,
    /// How many records those partitions have.
    unread: u64,
}

#[derive(Default, PartialEq, Eq)]
enum Step {
    #[default]
    Watching,
    /// The polling thread has to leave the group.
    Leaving,
    /// The member has left, and waits for its next assignment.
    Joining,
}

impl Growth {
    /// Notes the result of a probe: how many partitions the topic has, and which of them this member owns. Returns the
    /// added partitions whose records this member has to count as its backlog.
    pub(super) fn note_probe(&self, partitions: i32, owned: &[i32], is_joined: bool) -> Range<i32> {
        let mut state = self.0.lock();
        let before = state.partitions.replace(partitions).unwrap_or(partitions);
        if partitions > before {
            // Give the group until the next probe to rebalance by itself.
            let first = if state.added.is_empty() {
                before
            } else {
                state.added.start
            };
            state.added = first..partitions;
            state.step = Step::Watching;
        } else if is_joined && state.step == Step::Watching && !state.added.is_empty() {
            if owned.contains(&0) && !owned.contains(&(state.added.end - 1)) {
                state.step = Step::Leaving;
            } else {
                state.added = 0..0;
            }
        }

        if state.step == Step::Watching && !owned.contains(&0) {
            return 0..0;
        }
        state.added.start..state.added.end.min(partitions)
    }

    /// Returns `true` once for each time that the member has to leave the group and join it again.
    pub(super) fn take_rejoin(&self) -> bool {
        let mut state = self.0.lock();
        if state.step != Step::Leaving {
            return false;
        }
        state.step = Step::Joining;
        true
    }

    /// Notes an assignment. The one that follows a rejoin comes from a rebalance, so all partitions have an owner.
    pub(super) fn note_assignment(&self) {
        let mut state = self.0.lock();
        if state.step == Step::Joining {
            *state = GrowthState {
                partitions: state.partitions,
                ..GrowthState::default()
            };
        }
    }

    pub(super) fn set_unread(&self, records: u64) {
        self.0.lock().unread = records;
    }

    pub(super) fn unread(&self) -> u64 {
        self.0.lock().unread
    }
}
