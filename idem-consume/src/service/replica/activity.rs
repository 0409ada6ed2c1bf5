//! Describes a handler's settings and its recent calls, for the process's report.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use idem::internal::duration::write;
use idem::replicas::{Activity, Call, Minute, RunningCall, Warning};

use crate::delivery::history::{Failure, Tally};
use crate::delivery::pace::Pace;
use crate::delivery::shared_rate::SharedRate;
use crate::delivery::workload::Workload;
use crate::health::wait::system_time;

/// The most calls of one handler that a report lists.
const MOST_CALLS: usize = 10;

/// `timeout` is that of the handler's consumer.
pub(super) fn activity(workload: &Workload, timeout: Option<Duration>) -> Activity {
    let mut activity = Activity::default();
    workload.declared.consumer.clone_into(&mut activity.handler);
    activity.settings = settings(workload, timeout);
    activity.waiting = workload.pressure().waiting.into();
    activity.is_at_rate = workload.is_at_rate();
    if let Some(obstacle) = workload.obstacle() {
        let warning = activity.obstacle.insert(Warning::default());
        warning.what = obstacle.what;
        warning.remedy = obstacle.remedy;
    }

    let running = workload.running();
    activity.running = running.len() as u64;
    for oldest in running.into_iter().take(MOST_CALLS) {
        activity
            .oldest_calls
            .push(call(&oldest.message_id, system_time(oldest.started)));
    }
    workload.read_history(|history| {
        activity.minutes = history.minutes.iter().map(minute).collect();
        activity.errors = history.errors().map(failed_call).collect();
    });
    activity
}

/// Lists the handler's oldest calls that have run for this time.
pub(super) fn long_calls(workload: &Workload, time: Duration) -> impl Iterator<Item = RunningCall> {
    let calls = workload.running().into_iter().filter(move |call| call.is_long(time));
    calls.take(MOST_CALLS).map(|long| {
        let mut call = RunningCall::default();
        workload.declared.name.clone_into(&mut call.handler);
        call.consumer = Some(workload.declared.consumer.to_owned());
        call.message_id = clipped(&long.message_id);
        call.seconds = long.started.elapsed().as_secs();
        call
    })
}

fn settings(workload: &Workload, timeout: Option<Duration>) -> BTreeMap<String, String> {
    let declared = workload.declared;
    let range = |(first, longest)| format!("{}..{}", write(first), write(longest));
    let rate = |pace: &Pace| match &pace.shared {
        Some(SharedRate { rate, .. }) => format!("{} in {}, for all processes", rate.starts, write(rate.period)),
        None => format!("one call every {:.0?}", pace.spacing),
    };
    let all = [
        ("key", Some(declared.key.to_owned())),
        ("attempts", declared.attempts.map(|attempts| attempts.to_string())),
        ("timeout", declared.timeout.or(timeout).map(write)),
        ("backoff", declared.backoff.map(range)),
        ("retain", declared.retain.map(|retain| retain.to_string())),
        ("limit", workload.most_calls.map(|calls| calls.to_string())),
        ("rate", workload.pace.as_ref().map(rate)),
    ];
    let given = all
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    // Add the attribute's other arguments as they are written.
    let mut settings: BTreeMap<String, String> = given.collect();
    for &(name, value) in declared.arguments {
        settings.entry(name.to_owned()).or_insert_with(|| clipped(value));
    }
    settings
}

fn minute((number, tally): (&u64, &Tally)) -> Minute {
    let mut minute = Minute::default();
    minute.number = *number;
    minute.calls = tally.calls;
    minute.failed = tally.failed;
    minute.median = tally.percentile(50);
    minute.p99 = tally.percentile(99);
    minute
}

fn call(message_id: &str, at: SystemTime) -> Call {
    let mut call = Call::default();
    call.message_id = clipped(message_id);
    call.at = milliseconds(at);
    call
}

fn failed_call(failure: &Failure) -> Call {
    let mut call = call(&failure.message_id, failure.at);
    call.error = Some(failure.error.clone());
    call
}

/// Converts a time to the form that it has in a report.
pub(in crate::service) fn milliseconds(time: SystemTime) -> u64 {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn clipped(text: &str) -> String {
    text[..text.floor_char_boundary(600)].to_owned()
}
