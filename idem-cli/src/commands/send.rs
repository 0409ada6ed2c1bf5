//! `idem send` adds a message to an inbox.

use std::io::Read as _;
use std::time::SystemTime;

use idem::declarations::Records;
use idem::inbox::Queue;
use idem::internal::{NewRow, split_sender};
use idem::{Backend, Event};
use serde_json::json;

use super::shared::confirm;
use super::{action, senders};
use crate::args::SendArgs;
use crate::database::Database;
use crate::failure::Failure;
use crate::report::Report;
use crate::{terminal, text};

pub(super) async fn run<DB: Backend>(database: &Database<DB>, args: &SendArgs) -> Result<Report, Failure> {
    let message = message(args).map_err(|what| {
        Failure::usage(format!("the message cannot be sent: {}", text::shown(&what)))
            .remedy("correct that, and try again")
    })?;
    if let Some(warning) = check_sender(database, args).await {
        if args.yes || !terminal::can_ask() {
            terminal::note(warning);
        } else {
            confirm(
                "send asks for confirmation",
                &warning,
                "Send it with this id anyway?",
                "sent",
            )?;
        }
    }
    let queue = Queue::new(&database.pool, &args.inbox);
    let sent = queue.put(&[message]).await;
    sent.map_err(database.explain("INSERT on idem_inbox"))?;
    queue.until_notified().await;
    let text = format!(
        "sent `{}` to the inbox `{}`",
        text::shown(&args.id),
        text::shown(&args.inbox)
    );
    Report::new(text, &json!({ "inbox": args.inbox, "id": args.id }))
}

/// Returns a warning if the type is a webhook's, and the id lacks its sender's name.
async fn check_sender<DB: Backend>(database: &Database<DB>, args: &SendArgs) -> Option<String> {
    let (sender, _) = split_sender(&args.kind);
    let after_name = args.id.strip_prefix(sender);
    if sender.is_empty() || after_name.is_some_and(|rest| rest.starts_with([':', '/', '#'])) {
        return None;
    }
    let stored = format!("{sender}:{}", args.id);
    let records = Records::read(&database.pool).await.unwrap_or_default();
    if !records.stored_ids(&args.id).contains(&stored) {
        return None;
    }

    let consequence = if senders::find(database, vec![stored.clone()]).await.is_empty() {
        "if the webhook arrives too, the event takes effect twice"
    } else {
        "the webhook has already arrived, so the event takes effect twice"
    };
    let stored = text::shown(&stored);
    let consequences = [format!(
        "this message will not count as a duplicate of the webhook, whose id is `{stored}`; {consequence}. To avoid \
         that, pass `--id {stored}` instead"
    )];
    Some(action::sentences(&[], &consequences))
}

/// Builds the inbox's row for `idem send`, with the payload from the command line or from a file. The error says what
/// is wrong with the arguments.
fn message(args: &SendArgs) -> Result<NewRow, String> {
    if let Some(meant) = text::without_stray_characters(&args.id) {
        return Err(format!(
            "its id has a byte order mark, or space around it, so it would not count as a duplicate of `{meant}`; pass \
             `--id {meant}`"
        ));
    }

    let mut payload = args.payload.clone().unwrap_or_default().into_bytes();
    if let Some(path) = &args.file {
        // Stop one byte past the size limit, which is enough to reject the file as too large.
        let most = idem::message::MAX_EVENT_BYTES as u64 + 1;
        let read = std::fs::File::open(path).and_then(|file| file.take(most).read_to_end(&mut payload));
        read.map_err(|error| format!("{}: {error}", path.display()))?;
    }

    let mut event = Event::bytes(&args.kind, &args.content_type, payload.clone());
    if let Some(key) = &args.key {
        event = event.key(key);
    }
    if let Some(delay) = args.delay {
        event = event.not_before(SystemTime::now().checked_add(delay).ok_or("the delay is too long")?);
    }

    let message = NewRow::by_hand(&args.inbox, &args.id, event).map_err(|error| error.to_string())?;

    // Catch invalid JSON now, before it becomes a dead letter. A leading byte order mark is allowed.
    if args.content_type == "application/json" {
        let json = idem::internal::decode::without_byte_order_mark(&payload);
        let parsed = serde_json::from_slice::<serde::de::IgnoredAny>(json);
        parsed
            .map_err(|error| format!("the payload is not JSON ({error}); for another format, pass `--content-type`"))?;
    }
    Ok(message)
}
