//! What a stream shows of its trimming, and a server of how it keeps its data.

use std::collections::HashMap;
use std::time::Duration;

use idem::doctor::Severity;
use idem::duration::write;
use redis::{FromRedisValue, InfoDict, Value, cmd};

use super::group::{Group, added, parse};
use crate::broker::Facts;
use crate::error::Error;
use crate::finding::Finding;

type Fields = HashMap<String, Value>;

/// `MAXLEN` is an argument of the producer's commands, so only its traces can be seen, and only since Redis 7.
pub(super) async fn facts(group: &Group, trimmed_after: Option<Duration>) -> Result<Facts, Error> {
    let mut connection = group.connect().await?;
    group.find(&mut connection).await?;
    let mut ask = redis::pipe();
    ask.atomic().cmd("XINFO").arg(("STREAM", &group.key));
    ask.cmd("XINFO").arg(("GROUPS", &group.key));
    let answer = ask.query_async(&mut connection).await;
    let (stream, groups): (Fields, Vec<Fields>) = answer.map_err(Error::cannot("ask Redis about the stream"))?;
    let is_ours = |fields: &Fields| get::<String>(fields, "name").as_ref() == Some(&group.name);
    let ours = groups.into_iter().find(is_ours).unwrap_or_default();

    let first = get::<(String, Value)>(&stream, "first-entry").map(|(id, _)| id);
    let oldest = first.as_ref().and_then(|id| added(id).elapsed().ok());
    let oldest = oldest.map(|age| Duration::from_secs(age.as_secs() + 1));
    let count = |fields, name| get::<u64>(fields, name).unwrap_or_default();
    let removed = count(&stream, "entries-added").saturating_sub(count(&stream, "length"));
    let read_to = get::<String>(&ours, "last-delivered-id").and_then(|id| parse(&id));
    let is_behind = first.is_none_or(|first| read_to < parse(&first));

    let mut losses = Vec::new();
    let unread = removed.saturating_sub(count(&ours, "entries-read"));
    if is_behind && unread > 0 && read_to < get::<String>(&stream, "last-generated-id").and_then(|id| parse(&id)) {
        losses.push(Finding::loss(
            Severity::Error,
            format!("{unread} entries were trimmed or deleted before the group had read them"),
            "publish them again; then raise the producers' `MAXLEN`, or trim by age with `MINID`",
        ));
    }
    // Some providers allow no `INFO`.
    if let Ok(server) = cmd("INFO").query_async(&mut connection).await {
        losses.extend(of_server(&server));
    }
    let seen = oldest.filter(|_| removed > 0);
    Ok(Facts {
        redelivery: trimmed_after.map(|age| age.max(oldest.unwrap_or_default())),
        expiry: trimmed_after.or(seen),
        because: match (trimmed_after, seen) {
            (Some(age), _) => format!("`trimmed_after` is {}", write(age)),
            (None, Some(age)) => format!("the stream is trimmed, and only has the last {} now", write(age)),
            (None, None) => "the stream has no `trimmed_after`".to_owned(),
        },
        losses,
        ..Facts::default()
    })
}

fn of_server(server: &InfoDict) -> impl Iterator<Item = Finding> + use<> {
    let policy = server.get::<String>("maxmemory_policy").unwrap_or_default();
    let evicts = policy.starts_with("allkeys") && server.get::<u64>("maxmemory") != Some(0);
    let eviction = evicts.then(|| {
        Finding::loss(
            Severity::Error,
            format!("with `maxmemory-policy {policy}`, Redis deletes the whole stream when it is short of memory"),
            "set `maxmemory-policy noeviction`",
        )
    });
    let amnesia = (server.get::<u64>("aof_enabled") == Some(0)).then(|| {
        Finding::loss(
            Severity::Warning,
            "Redis has no append-only file, so a crash loses the entries since its last snapshot".to_owned(),
            "set `appendonly yes`",
        )
    });
    eviction.into_iter().chain(amnesia)
}

fn get<T: FromRedisValue>(fields: &Fields, name: &str) -> Option<T> {
    T::from_redis_value_ref(fields.get(name)?).ok()
}
