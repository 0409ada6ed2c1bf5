//! Reads the filter of dead letters from a URL's query or a form.

use std::time::{Duration, SystemTime};

use idem::failures::{Filter, State};

use crate::params::Params;
use crate::problem::Problem;

/// The fields that make up a filter.
pub(super) const FIELDS: [&str; 6] = ["consumer", "group", "state", "unmarked", "within", "up_to"];

pub(super) const STATES: [State; 4] = [State::Dead, State::Waiting, State::Replay, State::Archived];

/// Builds a filter from a request's parameters. The parameter `within` counts hours back from `now`.
pub(super) fn read(params: &Params, now: SystemTime) -> Result<Filter, Problem> {
    let mut filter = Filter::all();
    if let Some(consumer) = params.get("consumer") {
        filter = filter.consumer(consumer);
    }
    if let Some(group) = params.get("group") {
        filter = filter.group(group);
    }
    if let Some(state) = params.choice("state", &STATES)? {
        filter = filter.state(state);
    }
    if params.get("unmarked").is_some() {
        filter = filter.unmarked();
    }
    if let Some(hours) = params.parsed::<u16>("within")? {
        let since = now.checked_sub(Duration::from_hours(hours.into()));
        filter = filter.since(since.unwrap_or(SystemTime::UNIX_EPOCH));
    }

    if let Some(id) = params.parsed("up_to")? {
        filter = filter.up_to(id);
    }
    Ok(filter)
}
