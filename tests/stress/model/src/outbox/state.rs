use super::{Budget, World};

/// The tables, the relays, and what the broker has stored.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) events: Vec<Event>,
    /// The owner, and the relay that was the owner before.
    pub(super) relays: [Option<Relay>; 2],
    pub(super) budget: Budget,
    /// Set when an event first arrives after a later one of its key.
    pub(super) is_inverted: bool,
}

/// A set of events.
pub(super) type Events = u8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Event {
    pub(super) key: usize,
    pub(super) has_lock: bool,
    /// Zero before the insert.
    pub(super) position: u8,
    pub(super) row: Row,
    pub(super) block: Option<Block>,
    /// Those of its key that have committed after it.
    pub(super) later: Events,
    pub(super) has_arrived: bool,
    /// Whether its key was allowed to go on without it.
    pub(super) is_skipped: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Row {
    #[default]
    Uncommitted,
    Visible,
    Deleted,
    Discarded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Block {
    pub(super) holds: bool,
    /// The event's floor.
    pub(super) follows: u8,
    pub(super) attempts: u8,
    /// Otherwise it is due, at any later time.
    pub(super) is_dead: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Relay {
    pub(super) is_stale: bool,
    pub(super) horizon: u8,
    pub(super) seen: u8,
    /// The next horizon, and the writers that it waits for.
    pub(super) next: Option<(u8, Events)>,
    pub(super) front: u8,
    pub(super) lagging: [Option<u8>; 2],
    /// By key. Only the first of each is with the broker.
    pub(super) lanes: [Vec<Queued>; 2],
    /// Events with a block, which are sent beside the lanes.
    pub(super) blocked: Vec<Queued>,
    pub(super) ended: Vec<(Queued, Fate)>,
    pub(super) stage: Stage,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Stage {
    #[default]
    Reading,
    /// So many of the ended events are being recorded.
    Deleted(usize),
    /// The record has to be repeated before the next read.
    Failed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Queued {
    pub(super) event: usize,
    pub(super) key: usize,
    pub(super) block: Option<Block>,
    /// Where its key's cursor goes back to once the key no longer waits for it.
    pub(super) floor: u8,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Fate {
    Confirmed,
    Gone,
    Failed(Block),
}

impl State {
    pub(super) fn new(world: World) -> Self {
        let events = world.keys.iter().map(|&key| Event {
            key,
            ..Event::default()
        });
        Self {
            events: events.collect(),
            relays: [Some(Relay::default()), None],
            budget: world.budget,
            is_inverted: false,
        }
    }

    pub(super) fn take_over(&mut self) {
        self.budget.takeovers -= 1;
        let old = self.relays[0].replace(Relay::default());
        self.relays[1] = old.map(|old| Relay { is_stale: true, ..old });
    }

    pub(super) fn those(&self, condition: impl Fn(&Event) -> bool) -> Events {
        let events = self.events.iter().enumerate();
        events.map(|(index, event)| u8::from(condition(event)) << index).sum()
    }

    /// Whether a read would return it: it has no block, and its key is not held.
    pub(super) fn is_in_turn(&self, event: &Event) -> bool {
        let holds = |other: &Event| other.key == event.key && other.block.is_some_and(|block| block.holds);
        event.row == Row::Visible && event.block.is_none() && self.those(holds) == 0
    }

    pub(super) fn arrive(&mut self, event: usize) {
        let arrived = self.those(|event| event.has_arrived);
        let event = &mut self.events[event];
        self.is_inverted |= !event.has_arrived && !event.is_skipped && event.later & arrived != 0;
        event.has_arrived = true;
    }
}

impl Relay {
    pub(super) fn sending(&self) -> impl Iterator<Item = usize> {
        let firsts = self.lanes.iter().filter_map(|lane| lane.first());
        firsts.chain(&self.blocked).map(|queued| queued.event)
    }

    pub(super) fn knows(&self, event: usize) -> bool {
        let ended = self.ended.iter().map(|(queued, _)| queued);
        let mut known = self.lanes.iter().flatten().chain(&self.blocked).chain(ended);
        known.any(|queued| queued.event == event)
    }

    /// Whether the key's lane has a failure that is not recorded yet.
    pub(super) fn is_stopped(&self, key: usize) -> bool {
        let mut ended = self.ended.iter();
        ended.any(|(queued, fate)| queued.key == key && queued.block.is_none() && *fate != Fate::Confirmed)
    }
}
