//! `idem show` finds a claim, or suggests which one was meant. `idem forget` finds its claim here too.

use std::fmt::Write as _;

use idem::declarations::Records;
use idem::failures::Filter;
use idem::operator::{Claim, Operator, Shape, State};
use idem::{Backend, DeadLetters};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use crate::args::ClaimArgs;
use crate::database::{Database, READ_CLAIMS};
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::{terminal, text};

/// The result of looking up a key's claims, which is also the command's JSON.
#[derive(Serialize)]
pub(super) struct Lookup {
    pub(super) consumer: String,
    /// The key, as it is stored.
    pub(super) key: String,
    /// The key's claims, from `processed_messages` and from the partitioned table `processed_messages_by_day`.
    #[serde(serialize_with = "claims")]
    pub(super) claims: Vec<Claim>,
    /// Suggestions if there is no claim, and dead letters that have the key as their id.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) hints: Vec<String>,
}

fn claims<S: Serializer>(claims: &[Claim], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(claims.iter().map(ClaimJson))
}

struct ClaimJson<'c>(&'c Claim);

#[derive(Serialize)]
struct UnprocessedJson {
    state: &'static str,
    version: Option<i64>,
    attempts: u32,
}

impl Serialize for ClaimJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let claim = self.0;
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("table", claim.table.name())?;
        map.serialize_entry("consumer", &claim.consumer)?;
        map.serialize_entry("key", &claim.key)?;
        if let Some(day) = &claim.day {
            map.serialize_entry("day", day)?;
        }

        map.serialize_entry("processed_at", &claim.processed_at.rfc3339)?;
        map.serialize_entry("age_seconds", &claim.processed_at.age_seconds)?;
        map.serialize_entry("fingerprint", &claim.fingerprint)?;
        map.serialize_entry("state", claim.state.name())?;
        map.serialize_entry("version", &claim.version)?;
        if let Some(version) = &claim.next_version {
            map.serialize_entry("next_version", version)?;
        }

        map.serialize_entry("result", &claim.result)?;
        if !claim.unprocessed.is_empty() {
            let unprocessed = claim.unprocessed.iter().map(|message| UnprocessedJson {
                state: message.state.name(),
                version: message.version,
                attempts: message.attempts,
            });
            map.serialize_entry("unprocessed", &unprocessed.collect::<Vec<_>>())?;
        }
        map.end()
    }
}

/// Rejects a name or key that is empty or too long to be stored. Answering "no such claim" would hide the mistake.
pub(super) fn check(args: &ClaimArgs) -> Result<(), Failure> {
    let stored = key(args);
    let problem = if args.consumer().is_empty() {
        "the consumer's name is empty".to_owned()
    } else if args.key().is_empty() {
        "the key is empty".to_owned()
    } else if args.consumer().len() > idem::message::MAX_CONSUMER_BYTES {
        format!(
            "the consumer's name is {} bytes long, over the limit of {}",
            args.consumer().len(),
            idem::message::MAX_CONSUMER_BYTES
        )
    } else if stored.len() > idem::message::MAX_KEY_BYTES {
        format!(
            "the key is {} bytes long, over the limit of {}",
            stored.len(),
            idem::message::MAX_KEY_BYTES
        )
    } else {
        return Ok(());
    };

    Err(Failure::usage(format!("{problem}, so no such claim can exist")))
}

/// The key, as it is stored. A business key that already has its leading `|` does not get another.
fn key(args: &ClaimArgs) -> String {
    if args.business && !args.key().starts_with('|') {
        format!("|{}", args.key())
    } else {
        args.key().to_owned()
    }
}

/// Looks up the claims of a consumer and key, in the plain table of claims and in the one with daily partitions. If
/// there is none, the result has hints at what the user may have meant.
pub(super) async fn find<DB: Backend>(database: &Database<DB>, args: &ClaimArgs) -> Result<Lookup, Failure> {
    // Fail if the table of claims is missing or out of date. `shape` says which tables exist.
    let shape = database.require_claims().await?;
    let operator = &database.operator;
    let explain = database.explain(READ_CLAIMS);
    let mut found = Lookup {
        consumer: args.consumer().to_owned(),
        key: key(args),
        claims: Vec::new(),
        hints: Vec::new(),
    };

    for table in shape.tables() {
        let claims = operator.find(table, &found.consumer, &found.key).await;
        found.claims.extend(claims.map_err(explain)?);
    }

    if found.claims.is_empty() {
        found.hints = hints(operator, &shape, &found).await.map_err(explain)?;
    }
    Ok(found)
}

/// Returns hints for a claim that was not found: a consumer with a similar name, another consumer that has the key, or
/// another spelling of the key. This costs a few look-ups for each consumer.
async fn hints<DB: Backend>(operator: &Operator<DB>, shape: &Shape, wanted: &Lookup) -> sqlx::Result<Vec<String>> {
    const CONSUMERS: usize = 50;
    let mut hints = Vec::new();
    let mut consumers = Vec::new();
    for table in shape.tables() {
        consumers.extend(operator.consumers(table, CONSUMERS).await?);
    }

    consumers.sort_unstable();
    consumers.dedup();
    let is_known = consumers.contains(&wanted.consumer);
    if consumers.is_empty() {
        hints.push("the table is empty: is it the right database?".to_owned());
    } else if !is_known && consumers.len() < CONSUMERS {
        // The list of consumers is complete, and the requested one is not in it.
        let mut hint = format!(
            "the consumer `{}` has no claims, but these do: {}",
            text::shown(&wanted.consumer),
            text::list(&consumers)
        );
        if let Some(nearest) = text::nearest(&wanted.consumer, &consumers) {
            write!(hint, "; did you mean `{}`?", text::shown(nearest)).ok();
        }
        hints.push(hint);
    }

    // Sort the requested consumer to the front, so that the hints about it are shown first.
    consumers.sort_by_key(|consumer| *consumer != wanted.consumer);

    // Look for the key under each other consumer, and for its other spellings under every consumer.
    let variants = variants(&wanted.key);
    for consumer in &consumers {
        let mut candidates = Vec::new();
        if *consumer != wanted.consumer {
            candidates.push((wanted.key.as_str(), "this key"));
        }
        candidates.extend(variants.iter().map(|(key, what)| (key.as_str(), *what)));
        for (key, what) in candidates {
            for table in shape.tables() {
                if !operator.find(table, consumer, key).await?.is_empty() {
                    hints.push(format!(
                        "the consumer `{}` has {what}: `{}`",
                        text::shown(consumer),
                        text::shown(key)
                    ));
                }
            }
        }
    }
    Ok(hints)
}

/// Returns other forms in which the key may be stored, each with a description for the hint.
fn variants(key: &str) -> Vec<(String, &'static str)> {
    let mut variants = Vec::new();
    // A business key is stored with a leading `|`.
    match key.strip_prefix('|') {
        Some(plain) => variants.push((plain.to_owned(), "it as a message's key, not as a business key")),
        None => variants.push((format!("|{key}"), "it as a business key (--business)")),
    }

    // `|` separates the parts of a composite key, so within one part it is stored with a backslash.
    for escaped in idem::internal::spellings(key).into_iter().skip(1) {
        variants.push((escaped, "it as a single text, with a `\\` before each `|` and `\\`"));
    }

    let trimmed = key.trim();
    if trimmed != key && !trimmed.is_empty() {
        variants.push((trimmed.to_owned(), "it without the surrounding whitespace"));
    }

    let lower = key.to_lowercase();
    if lower != key {
        variants.push((lower, "it in lower case"));
    }
    variants
}

/// Formats the claims that were found, with one property per line and a blank line between two claims.
pub(super) fn text(found: &Lookup) -> String {
    let mut out = String::new();
    for claim in &found.claims {
        // Widen the column of labels if the label of the claim's time is longer than all others.
        let width = event(claim).len().max(13);
        let mut line = |name: &str, value: &str| {
            writeln!(out, "{name:<width$} {value}").ok();
        };
        line("consumer", &text::shown(&claim.consumer));
        // A business key is stored with a leading `|`.
        match claim.key.strip_prefix('|') {
            Some(key) => line("business key", &text::shown(key)),
            None => line("key", &text::shown(&claim.key)),
        }
        let processed = format!(
            "{} UTC ({} ago)",
            claim.processed_at.rfc3339.replacen('T', " ", 1).trim_end_matches('Z'),
            text::age(claim.processed_at.age_seconds)
        );
        // The label depends on the claim's state, as in "processed at" or "discarded at".
        line(event(claim), &processed);
        if let Some(day) = &claim.day {
            line("day", &format!("{day} (table {})", claim.table.name()));
        }
        if let Some(version) = claim.version {
            line("version", &version.to_string());
        }
        if let Some(version) = claim.next_version {
            line("next version", &format!("{version} or later"));
        }
        for state in states(claim) {
            line("state", &state);
        }
        if claim.state == State::GivenUp {
            // The message was dead-lettered, so show the command that lists its dead letters.
            line("letters", &list_letters(claim));
        }
        if let Some(fingerprint) = &claim.fingerprint {
            line("fingerprint", fingerprint);
        }
        if let Some(result) = &claim.result {
            line("result", &text::shown(result));
        }
        out.push('\n');
    }

    let kept = out.trim_end().len();
    out.truncate(kept);
    out
}

/// Returns the label for the claim's `processed_at`, whose meaning depends on the claim's state.
pub(super) fn event(claim: &Claim) -> &'static str {
    if claim.state == State::Done {
        "processed at"
    } else if claim.is_aggregate() {
        "changed at"
    } else if claim.state == State::GivenUp {
        "dead-lettered at"
    } else {
        "discarded at"
    }
}

fn states(claim: &Claim) -> Vec<String> {
    const FEW: usize = 8;
    let mut lines = Vec::new();
    for message in claim.unprocessed.iter().take(FEW) {
        let version = message.version.map_or_default(|version| format!("version {version} "));
        let state = message.state.name().replace("given_up", "dead-lettered");
        let attempts = text::count(message.attempts.into(), "attempt", "attempts");
        lines.push(format!("{version}{state} after {attempts}, not processed"));
    }

    if claim.unprocessed.len() > FEW {
        lines.push(format!("and {} more", claim.unprocessed.len() - FEW));
    }
    lines
}

/// Returns the command that lists a claim's dead letters. It omits a business key, for which there is no filter.
pub(super) fn list_letters(claim: &Claim) -> String {
    let command = format!("idem dead list --handler={}", shell_word(&claim.consumer));
    if claim.key.starts_with('|') {
        command
    } else {
        format!("{command} --key={}", shell_word(&claim.key))
    }
}

/// Quotes text from outside, so that it is safe to paste into a POSIX shell.
fn shell_word(word: &str) -> String {
    if word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.:/".contains(c)) {
        word.to_owned()
    } else {
        format!("'{}'", text::shown(word).replace('\'', "'\\''"))
    }
}

/// Formats a stored key for use in a sentence. A leading `|` marks a business key.
pub(super) fn named_key(key: &str) -> String {
    match key.strip_prefix('|') {
        Some(key) => format!("business key `{}`", text::shown(key)),
        None => format!("key `{}`", text::shown(key)),
    }
}

pub(super) fn not_found(found: &Lookup) -> String {
    let what = named_key(&found.key);
    let mut out = format!(
        "no claim: the consumer `{}` has not processed the {what}, or is still processing it, or its claim was pruned",
        text::shown(&found.consumer)
    );
    for hint in &found.hints {
        write!(out, "\n  hint: {hint}").ok();
    }
    out
}

pub(super) async fn show<DB: Backend>(database: &Database<DB>, args: &ClaimArgs) -> Result<Report, Failure> {
    let mut found = find(database, args).await?;
    found.hints.splice(..0, letters_without_key(database, &found.key).await);
    found.hints.splice(..0, retries(database, &found).await);
    if found.claims.is_empty() {
        found.hints.extend(declared_key(database, &found.consumer).await);
        terminal::note(not_found(&found));
        return Ok(Report::new("", &found)?.code(Code::No));
    }
    for hint in &found.hints {
        terminal::note(format_args!("note: {hint}"));
    }
    Report::new(text(&found), &found)
}

/// Returns a hint with the key that a service has recorded for this handler, in case the operator has a message's id
/// instead. Ignores a failure to read, because that table is optional.
async fn declared_key<DB: Backend>(database: &Database<DB>, consumer: &str) -> Option<String> {
    let records = Records::read(&database.pool).await.ok()?;
    let handler = records.handlers.iter().find(|handler| handler.consumer == consumer)?;
    Some(format!(
        "the key may differ from the message's id. The service logs each failure with both `id` and `key`, and the \
         handler is declared as {}",
        text::shown(&handler.declarations.join("; "))
    ))
}

/// Returns hints with the last error and next attempt, if the message is being retried. Ignores a failure to read,
/// because these tables are optional.
async fn retries<DB: Backend>(database: &Database<DB>, found: &Lookup) -> Vec<String> {
    let attempts = DeadLetters::new(&database.pool).attempts(&found.key).await;
    let own = attempts
        .into_iter()
        .flatten()
        .filter(|attempts| attempts.consumer == found.consumer);
    let hints = own.filter_map(|attempts| {
        let retry = attempts.retry?;
        let failures = text::count(attempts.failures.into(), "failure", "failures");
        let due = text::time(&text::rfc3339(retry.due_at));
        let error = text::shown(&retry.error);
        Some(format!(
            "it is being retried after {failures}, next at {due}; its last error: {error}"
        ))
    });
    hints.collect()
}

/// Returns hints for dead letters that have this message id but no key. Such a letter has no claim, and may be stored
/// under another name than its handler's. Ignores a failure to read, because the table and the right to read it are
/// optional.
async fn letters_without_key<DB: Backend>(database: &Database<DB>, id: &str) -> Vec<String> {
    let letters = DeadLetters::new(&database.pool).list(&Filter::all().key(id), 100).await;
    let letters = letters.into_iter().flatten().filter(|letter| letter.key.is_none());
    letters
        .map(|letter| {
            format!(
                "a message with this id is a dead letter of `{}`; `idem dead show {}` shows it",
                text::shown(&letter.consumer),
                letter.id
            )
        })
        .collect()
}
