//! Finds out, for the doctor, how a stream is trimmed and how durably the server stores it.

use std::collections::HashMap;
use std::time::Duration;

use idem::doctor::Severity;
use idem::internal::duration::write;
use redis::{FromRedisValue, InfoDict, Value, cmd};

use super::topology::{ConsumerGroup, added, connection};
use crate::consumer::doctor::{RedeliveryInfo, allows_handovers};
use crate::error::Error;
use crate::health::finding::Finding;

type Fields = HashMap<String, Value>;

const UNREAD: &str = concat!(include_str!("position.lua"), include_str!("unread.lua"));
pub(super) const REMEDY: &str = "publish them again; then raise the producers' `MAXLEN`, or trim by age with `MINID`";

/// Inspects the stream and the server. Trimming has to be inferred from its traces, which exist since Redis 7, because
/// `MAXLEN` is an argument of the producer's commands and not a setting. `trimmed_after` is the age at which the user
/// says that entries are trimmed.
pub(super) async fn examine(group: &ConsumerGroup, trimmed_after: Option<Duration>) -> Result<RedeliveryInfo, Error> {
    const ACTION: &str = "ask Redis about the stream";
    let mut connection = connection(&group.connect().await?).await?;
    // If `declare()` has yet to create the group, skip the queries: the group cannot have lost any entry.
    let (stream, unread): (Fields, u64) = if group.declares && !group.exists(&mut connection).await? {
        (Fields::new(), 0)
    } else {
        group.find(&mut connection).await?;
        let mut ask = redis::pipe();
        ask.cmd("XINFO").arg(("STREAM", &group.key));
        ask.cmd("EVAL").arg((UNREAD, 1, &group.key, &group.name));
        ask.query_async(&mut connection).await.map_err(Error::cannot(ACTION))?
    };

    // Find the age of the oldest entry, rounded up to a second, from the time in its id. Also count the entries that
    // were ever removed.
    let first = get::<(String, Value)>(&stream, "first-entry").map(|(id, _)| id);
    let oldest = first.as_ref().and_then(|id| added(id).elapsed().ok());
    let oldest = oldest.map(|age| Duration::from_secs(age.as_secs() + 1));
    let count = |name| get::<u64>(&stream, name).unwrap_or_default();
    let removed = count("entries-added").saturating_sub(count("length"));

    let mut losses = Vec::new();
    if unread > 0 {
        losses.push(Finding::past_loss(Severity::Error, describe_unread(unread), REMEDY));
    }
    // Ignore a failure, because some hosting providers forbid `INFO`.
    if let Ok(server) = cmd("INFO").query_async(&mut connection).await {
        losses.extend(check_server(&server));
    }

    // If the stream has been trimmed, use the age of its oldest remaining entry as an estimate of how long it keeps
    // entries.
    let seen = if removed > 0 { oldest } else { None };
    Ok(RedeliveryInfo {
        holds_early_versions: true,
        // If an entry is older than the user has stated, trust the entry.
        redelivery: trimmed_after.map(|age| age.max(oldest.unwrap_or_default())),
        expiry: trimmed_after.or(seen),
        // Whether one of these ages comes from the stream's content, and not from the user's setting.
        is_observed: trimmed_after.map_or(seen.is_some(), |age| Some(age) < oldest),
        because: match (trimmed_after, seen) {
            (Some(age), _) => format!("`trimmed_after` is {}", write(age)),
            (None, Some(age)) => format!("the stream is trimmed, and only has the last {} now", write(age)),
            (None, None) => "the stream has no `trimmed_after`".to_owned(),
        },
        to_limit_age: Some("trim the stream by age, and pass that age to `Stream::trimmed_after`"),
        allows_handovers: allows_handovers(None, trimmed_after.or(seen)),
        losses,
        ..RedeliveryInfo::default()
    })
}

pub(super) fn describe_unread(count: u64) -> String {
    format!("at least {count} entries were trimmed or deleted before the group had read them")
}

/// Returns a finding for each setting in the server's `INFO` that can lose entries.
fn check_server(server: &InfoDict) -> Vec<Finding> {
    let policy = server.get::<String>("maxmemory_policy").unwrap_or_default();
    let mut losses = Vec::new();
    if policy.starts_with("allkeys") && server.get::<u64>("maxmemory") != Some(0) {
        let what =
            format!("with `maxmemory-policy {policy}`, Redis deletes the whole stream when it is short of memory");
        losses.push(Finding::loss(
            Severity::Error,
            what,
            "set `maxmemory-policy noeviction`",
        ));
    }
    if server.get::<u64>("aof_enabled") == Some(0) {
        let what = "Redis has no append-only file, so a crash loses the entries since its last snapshot";
        losses.push(Finding::loss(Severity::Warning, what, "set `appendonly yes`"));
    }
    // `INFO` has `min_slaves_good_slaves` only if `min-replicas-to-write` is set.
    if server.get::<u64>("connected_slaves") > Some(0) && !server.contains_key(&"min_slaves_good_slaves") {
        let what = "after a failover, the old primary goes on accepting entries until it is demoted, and they are lost";
        let remedy = "run two replicas, and set `min-replicas-to-write 1` on each server";
        losses.push(Finding::loss(Severity::Warning, what, remedy));
    }
    losses
}

fn get<T: FromRedisValue>(fields: &Fields, name: &str) -> Option<T> {
    T::from_redis_value_ref(fields.get(name)?).ok()
}
