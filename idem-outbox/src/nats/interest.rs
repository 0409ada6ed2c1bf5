//! Finds the subjects that a stream with Interest retention would confirm and drop, since no consumer takes them.
//!
//! The check has to come before the event: the stream remembers the id of an event that it has dropped, and would drop
//! it again as a duplicate once there is a consumer.

use std::collections::HashMap;
use std::time::Duration;

use async_nats::jetstream::Context;
use idem::outbox::PublishError;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// How long the settings of a stream with Interest retention are cached.
const TTL_OF_INTEREST: Duration = Duration::from_secs(1);
/// How long the settings of any other stream are cached.
const TTL_OF_OTHERS: Duration = Duration::from_mins(1);
/// How long the lookup may take. The server does not answer a user who lacks the permission.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the check is skipped after a lookup timed out, so that events rarely wait for `REQUEST_TIMEOUT`.
const TTL_OF_SILENCE: Duration = Duration::from_mins(10);

/// Caches which subjects each stream keeps, by the stream's name.
#[derive(Default)]
pub(super) struct Interest(Mutex<HashMap<String, StreamInterest>>);

/// The subjects whose messages one stream keeps.
struct StreamInterest {
    subjects: Vec<String>,
    /// The subject filters of all consumers. `None` if the stream keeps messages even without a consumer.
    filters: Option<Vec<String>>,
    /// When this cache entry expires.
    until: Instant,
}

impl StreamInterest {
    fn covers(&self, subject: &str) -> bool {
        let any = |patterns: &Vec<String>| patterns.iter().any(|pattern| matches(pattern, subject));
        any(&self.subjects) && self.filters.as_ref().is_none_or(any)
    }
}

impl Interest {
    /// Fails if a stream would drop an event with this subject. Only a fresh answer from the server causes a refusal.
    /// If the lookup fails, the event is sent anyway, and the server's reply to it decides.
    ///
    /// A stream with Interest retention confirms a message that no consumer wants, and then drops it.
    pub(super) async fn check(&self, context: &Context, subject: &str) -> Result<(), PublishError> {
        // Accept the subject if a cached answer that has not expired says that its stream keeps it.
        let mut cache = self.0.lock().await;
        let now = Instant::now();
        if cache
            .values()
            .any(|interest| interest.until > now && interest.covers(subject))
        {
            return Ok(());
        }

        let (stream, interest) = match timeout(REQUEST_TIMEOUT, Box::pin(ask(context, subject))).await {
            Ok(Some(answer)) => answer,
            // No stream has this subject, or the lookup failed.
            Ok(None) => return Ok(()),
            Err(_) => {
                // The lookup timed out, probably because the NATS user lacks the permission for it. Cache an entry that
                // lets every subject pass for a while, so that later events do not wait for the same timeout.
                let all = StreamInterest {
                    subjects: vec![">".to_owned()],
                    filters: None,
                    until: now + TTL_OF_SILENCE,
                };
                (String::new(), all)
            }
        };

        // Only a stream with Interest retention has `filters`, which are the subjects that its consumers take.
        let verdict = if interest.filters.is_some() && !interest.covers(subject) {
            Err(PublishError::refused(format!(
                "the stream `{stream}` has Interest retention and no NATS consumer for `{subject}`, so it would drop \
                 the event; create the consumer"
            )))
        } else {
            Ok(())
        };
        cache.insert(stream, interest);
        verdict
    }
}

/// Asks which stream stores the subject, and returns its name and what it keeps. Returns `None` if there is no such
/// stream or a request fails.
async fn ask(context: &Context, subject: &str) -> Option<(String, StreamInterest)> {
    let request = async |api: String, body: Value| context.request::<_, _, Value>(api, &body).await.ok();
    let names = request("STREAM.NAMES".to_owned(), json!({ "subject": subject })).await?;
    let stream = names["streams"][0].as_str()?;
    let info = request(format!("STREAM.INFO.{stream}"), json!({})).await?;
    let mut interest = StreamInterest {
        subjects: texts(&info["config"]["subjects"]),
        filters: None,
        until: Instant::now() + TTL_OF_OTHERS,
    };

    // A stream with Interest retention only keeps what some consumer takes. Collect the subject filters of all its
    // consumers, which the server lists in pages.
    if info["config"]["retention"].as_str()? == "interest" {
        let mut filters = Vec::new();
        let mut offset = 0;
        let total = info["state"]["consumer_count"].as_u64()?;
        let is_transformed = info["config"]["subject_transform"].is_object();
        while offset < total {
            let page = request(format!("CONSUMER.LIST.{stream}"), json!({ "offset": offset })).await?;
            // Give up on an empty page, which would otherwise be requested forever.
            for consumer in page["consumers"].as_array().filter(|all| !all.is_empty())? {
                let mut own = texts(&consumer["config"]["filter_subjects"]);
                own.extend(consumer["config"]["filter_subject"].as_str().map(str::to_owned));
                // Assume that this consumer takes every subject if it has no filter, or if the stream rewrites
                // subjects. Filters then apply to the rewritten subject, which we do not know.
                if own.is_empty() || is_transformed {
                    own.push(">".to_owned());
                }
                filters.append(&mut own);
                offset += 1;
            }
        }

        // Cache this answer only briefly, because consumers come and go.
        interest.filters = Some(filters);
        interest.until = Instant::now() + TTL_OF_INTEREST;
    }
    Some((stream.to_owned(), interest))
}

/// Returns the strings in a JSON array, or nothing if the value is no array.
fn texts(list: &Value) -> Vec<String> {
    let all = list.as_array().into_iter().flatten();
    all.filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Whether the subject matches a NATS pattern, in which `*` stands for one token and `>` for the rest.
fn matches(pattern: &str, subject: &str) -> bool {
    let mut tokens = subject.split('.');
    for wanted in pattern.split('.') {
        match tokens.next() {
            Some(_) if wanted == ">" => return true,
            Some(token) if wanted == "*" || wanted == token => {}
            _ => return false,
        }
    }
    tokens.next().is_none()
}
