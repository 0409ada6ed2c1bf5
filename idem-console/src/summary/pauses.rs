//! Reports the pauses, and the handlers that are paused on only some of their sources.

use std::collections::BTreeSet;

use idem::replicas::{Address, Pause, Replicas};

use crate::summary::concern::Concern;

/// Returns a concern for each paused consumer, and one for each paused handler, however many sources it has.
pub(super) fn concerns(replicas: &Replicas) -> Vec<Concern> {
    let mut seen = BTreeSet::new();
    let concern = |pause: &Pause| match &pause.handler {
        Some(handler) => handler_concern(replicas, pause, handler),
        None => consumer_concern(pause),
    };
    let pauses = replicas.pauses.iter();
    let distinct =
        pauses.filter(|pause| pause.handler.is_none() || seen.insert((&pause.address.service, &pause.handler)));
    distinct.map(concern).collect()
}

fn consumer_concern(pause: &Pause) -> Concern {
    let what = format!("The source `{}` was paused by {}", pause.address.consumer, pause.who);
    Concern::new("paused", what, &next_step(pause))
}

fn handler_concern(replicas: &Replicas, pause: &Pause, handler: &String) -> Concern {
    let service = pause.address.service.as_str();
    let sources = replicas.sources_of(handler).remove(service).unwrap_or_default();
    let mut what = format!(
        "The handler `{handler}` of {} was paused by {}",
        names(&sources.paused),
        pause.who
    );
    let mut next_step = next_step(pause);
    if pause.is_overtaken {
        next_step = format!("{next_step} Other handlers may overtake them.");
    } else if replicas.may_wait_for(handler) {
        next_step = format!(
            "{next_step} Other handlers wait for those with the same ordering key, unless you pause it with `--overtake`."
        );
    }
    if !sources.unpaused.is_empty() {
        what = format!("{what}, but still runs on {}", names(&sources.unpaused));
        next_step = format!("{next_step} To pause it on every source, run `idem pause --handler {handler}`.");
    }
    // Only a handler that is running has a page.
    Concern::new("paused", what, &next_step).about(replicas.handlers().take(handler))
}

fn next_step(pause: &Pause) -> String {
    let reason = if pause.why.is_empty() {
        String::new()
    } else {
        format!("Reason: {}. ", pause.why.trim_end_matches('.'))
    };
    format!("{reason}Its messages and replays wait until you resume it.")
}

fn names(sources: &BTreeSet<Address>) -> String {
    let names: Vec<String> = sources.iter().map(|source| format!("`{}`", source.consumer)).collect();
    names.join(" and ")
}
