//! `idem trace` prints the timeline of the messages with one id or ordering key.

use idem::Backend;
use idem::operator::{CallOutcome, Finished, State};
use idem_console::{Step, steps};
use serde::Serialize;

use super::action::{self, actions};
use super::shared::Bytes;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::terminal;
use crate::text::{self, Align};

const RIGHTS: &str = "SELECT on idem's tables";

#[derive(Serialize)]
struct Document<'t> {
    steps: Vec<StepJson<'t>>,
    finished: Vec<FinishedJson<'t>>,
    /// What could not be searched, or was left out.
    notes: &'t [&'static str],
}

#[derive(Serialize)]
struct StepJson<'t> {
    /// `None` for a message that is still waiting.
    at: Option<String>,
    kind: &'static str,
    handler: Option<&'t str>,
    /// The message's id, or its handler's key.
    message: Option<&'t str>,
    /// The release that has called the handler.
    release: Option<&'t str>,
    text: String,
}

#[derive(Serialize)]
struct FinishedJson<'t> {
    id: &'t str,
    source: &'t str,
    #[serde(rename = "type")]
    message_type: &'t str,
    key: Option<Bytes<'t>>,
    /// The first 4 KiB, unless the payload was too large to keep or has been erased.
    payload_start: Option<Bytes<'t>>,
}

/// The exit code is `Code::No` if nothing is found.
pub(super) async fn run<DB: Backend>(database: &Database<DB>, key: &str) -> Result<Report, Failure> {
    database.require_claims().await?;
    let trace = actions(database).trace(key).await.map_err(database.explain(RIGHTS))?;
    let step = |(at, step): (Option<_>, _)| StepJson {
        at: at.map(text::rfc3339),
        ..StepJson::from(step)
    };
    let document = Document {
        steps: steps(&trace).into_iter().map(step).collect(),
        finished: trace.finished.iter().map(FinishedJson::from).collect(),
        notes: &trace.gaps,
    };
    let notes: String = trace.gaps.iter().map(action::note).collect();
    if trace.is_empty() {
        terminal::note(format_args!("nothing was found under `{}`{notes}", text::shown(key)));
        return Ok(Report::new("", &document)?.code(Code::No));
    }

    let mut table =
        text::Table::new(&["time", "handler", "release", "message", "what happened"].map(|name| (name, Align::Left)));
    for step in &document.steps {
        table.row([
            step.at.as_deref().map_or_else(|| "now".to_owned(), text::time),
            text::shown(step.handler.unwrap_or_default()),
            text::shown(step.release.unwrap_or_default()),
            text::key(text::shown(step.message.unwrap_or_default())),
            text::shown(&step.text),
        ]);
    }
    table.clip_last_column();
    Report::new(format!("{}{notes}", table.to_string().trim_end()), &document)
}

impl<'t> From<Step<'t>> for StepJson<'t> {
    fn from(step: Step<'t>) -> Self {
        let (kind, handler, message) = match step {
            Step::Sent(message) => ("sent", None, Some(&message.id)),
            Step::Ignored(message) => ("ignored", None, Some(&message.id)),
            Step::Cancelled(cancellation) => ("cancelled", None, Some(&cancellation.id)),
            Step::Call(message, call) => (call.outcome.name(), Some(&*call.handler), Some(&message.id)),
            Step::Effect(entry) => ("effect", Some(&*entry.consumer), Some(&entry.message)),
            Step::Attempts(attempts) => ("attempts", Some(&*attempts.consumer), None),
            Step::FirstFailure(handler) => ("first_failure", Some(handler), None),
            Step::Letter(letter) => {
                let key = letter.key.as_ref().or(letter.message_id.as_ref());
                ("letter", Some(&*letter.consumer), key.or(letter.business_key.as_ref()))
            }
            Step::Claim(claim) => ("claim", Some(&*claim.consumer), Some(&claim.key)),
            Step::Record(record) => {
                let key = record.key.as_ref().or(record.business_key.as_ref());
                ("change", record.consumer.as_deref(), key)
            }
            Step::Waiting(entry) => ("waiting", entry.handler.as_deref(), Some(&entry.id)),
        };
        let release = match step {
            Step::Call(_, call) => call.release.as_deref(),
            _ => None,
        };
        Self {
            at: None,
            release,
            kind,
            handler,
            message: message.map(String::as_str),
            text: describe(step),
        }
    }
}

fn describe(step: Step<'_>) -> String {
    let with_error = |text: String, error: Option<&String>| match error {
        Some(error) => format!("{text}: {error}"),
        None => text,
    };
    match step {
        Step::Sent(message) => format!("{} was sent to {}", message.message_type, message.source),
        Step::Ignored(message) => format!("{} was ignored", message.message_type),
        Step::Cancelled(cancellation) => format!("{} was cancelled by {}", cancellation.message_type, cancellation.by),
        Step::Call(message, call) => match call.outcome {
            CallOutcome::Processed => format!("processed {}", message.message_type),
            CallOutcome::Skipped => format!("skipped {}, as a duplicate or an old version", message.message_type),
            _ => format!("dead-lettered {}", message.message_type),
        },
        Step::Effect(entry) => format!(
            "called {} with the idempotency key {} ({})",
            entry.effect, entry.key, entry.status
        ),
        Step::Attempts(attempts) => {
            let used = text::count((attempts.failures + attempts.crashes).into(), "attempt", "attempts");
            with_error(
                format!("has used {used}"),
                attempts.retry.as_ref().map(|retry| &retry.error),
            )
        }
        Step::FirstFailure(_) => "first failed".to_owned(),
        Step::Letter(letter) => format!("dead letter {} ({}): {}", letter.id, letter.state, letter.error),
        Step::Claim(claim) => match claim.state {
            State::Done => "processed it".to_owned(),
            State::Discarded => "never processed it: its dead letter was dropped or archived".to_owned(),
            _ => "dead-lettered it".to_owned(),
        },
        Step::Record(record) => format!("{} {}", record.who, record.summary()),
        Step::Waiting(entry) => {
            let waits = format!(
                "{} waits at position {} of the inbox ({})",
                entry.topic,
                entry.position,
                entry.state.name()
            );
            with_error(waits, entry.error.as_ref())
        }
    }
}

impl<'t> From<&'t Finished> for FinishedJson<'t> {
    fn from(message: &'t Finished) -> Self {
        Self {
            id: &message.id,
            source: &message.source,
            message_type: &message.message_type,
            key: message.key.as_deref().map(Bytes::new),
            payload_start: message.bytes.map(|_| Bytes::new(&message.payload_start)),
        }
    }
}
