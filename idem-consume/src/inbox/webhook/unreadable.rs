//! Warns of a Standard Webhook that is ignored because its JSON does not parse.
//!
//! Such a body gets the same type as one that names none. It misses the route of its real type, and a pattern such as
//! `ignore("standard:#")` then drops it.

use idem::Received;
use idem::internal::decode;

use crate::inbox::webhook::senders::UNKNOWN_TYPE;
use crate::log::{Limiter, announce, shown};
use crate::message::reader::Reader;

/// Logs these webhooks at a bounded rate.
#[derive(Default)]
pub(crate) struct UnreadableWebhooks(Limiter);

impl UnreadableWebhooks {
    /// Logs a message that this inbox's routes have ignored, if it is such a webhook.
    pub(crate) fn warn_if_one(&self, inbox: &str, reader: &Reader, types: &[String], message: &Received) {
        let is_unknown = |kind: &String| kind.split_once(':').map_or(&**kind, |(_sender, kind)| kind) == UNKNOWN_TYPE;
        if !types.iter().any(is_unknown) {
            return;
        }
        let Err(why) = decode::field(message.payload(), &[], "/type") else {
            return;
        };
        let Some(omitted) = self.0.admit() else { return };

        let id = reader.id(message.payload(), message.headers(), &Ok(None));
        let id = shown(id.as_deref().unwrap_or_default());
        let why = shown(&why);
        announce!(
            WARN,
            "a webhook was ignored, because its type cannot be read from its body",
            inbox,
            id,
            why,
            omitted
        );
    }
}
