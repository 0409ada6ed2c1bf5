//! Reads the filter of outbox events from a URL's query or a form.

use idem::outbox::{Filter, State};

use crate::params::Params;
use crate::problem::Problem;

/// The fields that make up a filter.
pub(super) const FIELDS: [&str; 3] = ["state", "topic", "key"];

pub(super) fn read(params: &Params) -> Result<Filter, Problem> {
    let mut filter = Filter::all();
    if let Some(state) = params.choice("state", &State::ALL)? {
        filter = filter.state(state);
    }
    if let Some(topic) = params.get("topic") {
        filter = filter.topic(topic);
    }
    if let Some(key) = params.get("key") {
        filter = filter.key(key);
    }
    if let Some(positions) = params.ticked("position")? {
        filter = filter.positions(positions);
    }
    Ok(filter)
}
