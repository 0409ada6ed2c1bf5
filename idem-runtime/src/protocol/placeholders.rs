//! Finds duplicates whose key is a placeholder such as `null`. Different messages then share the key, and all but the first
//! would be lost. That is an error if the placeholder ends the key. An earlier part, such as a tenant, only gets a warning,
//! and so does the key's own fallback.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::error::Error;
use crate::message::key::InvalidKey;
use crate::message::placeholder;
use crate::protocol::decide::Decision;
use crate::protocol::request::Request;
use crate::registry::handlers;
use crate::util::observe;
use crate::util::warn::warn_or_print;

/// The shortest time between two warnings for one consumer.
const INTERVAL: Duration = Duration::from_mins(1);

/// Checks the keys of the messages that have turned out to be duplicates, and passes on the claim's result otherwise.
pub(crate) fn check(request: Request<'_>, decided: Result<Decision, Error>) -> Result<Decision, Error> {
    match (request, &decided) {
        // With a version, the key names an entity, and messages are meant to share it. A message that meets another's dead
        // letter would be acknowledged like a duplicate.
        (Request::Message(message), Ok(Decision::Duplicate(_)) | Err(Error::GivenUp { .. }))
            if message.version.is_none() =>
        {
            let is_own_key_new = decided.as_ref().is_ok_and(Decision::is_kept);
            let own_key = message.key.as_ref().filter(|_| !is_own_key_new);
            // A message whose own key is known is a true duplicate, whatever its business key is.
            if let Some(key) = own_key.or(message.business_key.as_ref()) {
                check_key(message.consumer, key.unmarked())?;
            }
        }
        (Request::Batch(batch), Ok(Decision::FreshOf(are_fresh))) => {
            for (message, is_fresh) in batch.messages.iter().zip(are_fresh) {
                if !is_fresh {
                    check_key(batch.consumer, message.key.as_str())?;
                }
            }
        }
        _ => {}
    }
    decided
}

fn check_key(consumer: &str, key: &str) -> Result<(), InvalidKey> {
    if let Some(placeholder) = placeholder::whole(key) {
        return Err(InvalidKey::Placeholder { placeholder });
    }
    if let Some(placeholder) = placeholder::last(key)
        && !is_meant(consumer, placeholder)
    {
        return Err(InvalidKey::Placeholder { placeholder });
    }
    warn(consumer, key);
    Ok(())
}

/// Whether a handler of this consumer ends its key in that word itself.
fn is_meant(consumer: &str, placeholder: &str) -> bool {
    let own = handlers().filter(|handler| handler.consumer == consumer);
    let mut words = own.flat_map(|handler| handler.words_in_keys);
    words.any(|word| placeholder::last(word) == Some(placeholder))
}

fn warn(consumer: &str, key: &str) {
    let Some(placeholder) = placeholder::find(key) else {
        return;
    };
    if !may_warn(consumer) {
        return;
    }

    // The key's other parts may be personal data.
    let key = if hides_keys() { placeholder } else { key };
    let warning = format!(
        "the consumer `{}` has skipped a message with the key `{}` as a duplicate. If `{placeholder}` stands for a \
         missing id, all such messages but the first are lost. Change the producer to give each message its own id, \
         and send the skipped messages again",
        consumer.escape_debug(),
        key.escape_debug()
    );
    warn_or_print!(warning; consumer, key, warning, "a duplicate's key is a placeholder");
}

/// Returns `true` at most once in each [`INTERVAL`] for a consumer.
fn may_warn(consumer: &str) -> bool {
    static WARNED: LazyLock<Mutex<HashMap<String, Instant>>> = LazyLock::new(Mutex::default);
    let mut warned = WARNED.lock();
    warned.retain(|_, at| at.elapsed() < INTERVAL);
    if warned.contains_key(consumer) {
        return false;
    }
    warned.insert(consumer.to_owned(), Instant::now());
    true
}

fn hides_keys() -> bool {
    #[cfg(feature = "tracing")]
    if !crate::telemetry::log::shows_keys() {
        return true;
    }
    observe::hides_data()
}
