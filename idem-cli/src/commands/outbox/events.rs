//! Turns the filter options of `idem outbox` into a filter.

use idem::outbox::Filter;
use idem::{Backend, Outbox};

use crate::args::EventFilterArgs;
use crate::commands::shared::TableAccess;
use crate::text;

pub(super) type Events<'d, DB> = TableAccess<'d, DB, Outbox<DB>>;

impl<DB: Backend> Events<'_, DB> {
    pub(super) fn filter(&self, args: &EventFilterArgs) -> Filter {
        let mut filter = Filter::all();
        if !args.positions.is_empty() {
            filter = filter.positions(args.positions.iter().copied());
        }
        if !args.ids.is_empty() {
            filter = filter.ids(args.ids.iter().copied());
        }
        if let Some(key) = &args.key {
            filter = filter.key(key);
        }
        if let Some(topic) = &args.topic {
            filter = filter.topic(topic);
        }
        if let Some(state) = args.state {
            filter = filter.state(state.into());
        }
        if let Some(since) = args.since {
            filter = filter.since(self.time(since));
        }
        if let Some(before) = args.before {
            filter = filter.before(self.time(before));
        }
        filter
    }
}

pub(super) fn count(events: u64) -> String {
    text::count(events, "event", "events")
}
