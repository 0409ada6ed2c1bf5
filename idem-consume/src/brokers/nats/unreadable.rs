//! Finds messages whose headers the client cannot parse. The client drops its connection at each, and does not say why.

use std::collections::BTreeMap;

use async_nats::jetstream::Context;
use async_nats::{HeaderName, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::topology::{Durable, Topology, ask};
use crate::error::Error;

/// How many messages are examined after a lost connection. Most such losses have another cause.
const GLANCE: usize = 8;
/// How many messages are examined after an unreadable one, since its producer is likely to have sent more.
const SEARCH: usize = 256;

/// Searches the delivered messages after `sequence` for headers that the client cannot parse. Returns what is wrong
/// with each such message, by its stream sequence.
pub(super) async fn after(
    sequence: u64,
    topology: &Topology,
    context: &Context,
    durable: &Durable,
) -> Result<BTreeMap<u64, String>, Error> {
    let mut found = BTreeMap::new();

    // The server looks messages up by subject, so search each filter in turn. `>` matches every subject.
    let all = [">".to_owned()];
    let filters = if durable.filters.is_empty() {
        &all[..]
    } else {
        &durable.filters[..]
    };
    let delivered = durable.info.delivered.stream_sequence;
    for filter in filters {
        let mut last = sequence;

        // Examine only a few messages, since each costs a request.
        let mut left = GLANCE;
        while last < delivered && left > 0 {
            let request = json!({ "seq": last + 1, "next_by_subj": filter });
            let message = get(topology, context, &request).await?.unwrap_or_default();
            let next = message["message"]["seq"].as_u64();
            let Some(next) = next.filter(|next| (last + 1..=delivered).contains(next)) else {
                break;
            };
            last = next;
            left -= 1;

            let headers = message["message"]["hdrs"].as_str();
            if let Some(fault) = headers.and_then(|headers| fault(&STANDARD.decode(headers).ok()?)) {
                found.insert(next, fault);

                // The producer has probably sent more like this one, so search further.
                left = SEARCH;
            }
        }
    }
    Ok(found)
}

pub(super) async fn is_deleted(sequence: u64, topology: &Topology, context: &Context) -> Result<bool, Error> {
    Ok(get(topology, context, &json!({ "seq": sequence })).await?.is_none())
}

/// Fetches a stored message through JetStream's API. The reply has the headers in Base64, so the client does not try to
/// parse them.
async fn get(topology: &Topology, context: &Context, request: &Value) -> Result<Option<Value>, Error> {
    let answer = ask(context, format!("STREAM.MSG.GET.{}", topology.stream), request).await;
    answer.map_err(Error::cannot("get a message from the stream"))
}

/// Returns why the client would reject this block of headers, or `None` if it is valid. The text never quotes a
/// header's value, which may be a secret.
fn fault(block: &[u8]) -> Option<String> {
    let Ok(block) = str::from_utf8(block) else {
        return Some("its headers are not UTF-8".to_owned());
    };
    let mut lines = block.lines().peekable();
    let status = lines.next().and_then(|line| line.strip_prefix("NATS/1.0"));
    let status = status.and_then(|rest| rest.trim().split(' ').next());
    if !status.is_some_and(|status| status.is_empty() || status.trim().parse::<StatusCode>().is_ok()) {
        return Some("the first line of its headers is not `NATS/1.0`".to_owned());
    }

    while let Some(line) = lines.find(|line| !line.is_empty()) {
        match line.split_once(':') {
            None => return Some("a line of its headers has no colon".to_owned()),
            Some((name, _)) if name.parse::<HeaderName>().is_err() => {
                let name = name[..name.floor_char_boundary(100)].escape_debug();
                return Some(format!("`{name}` is not a valid name for a header"));
            }
            // A value may continue on indented lines.
            Some(_) => while lines.next_if(|line| line.starts_with(char::is_whitespace)).is_some() {},
        }
    }
    None
}
