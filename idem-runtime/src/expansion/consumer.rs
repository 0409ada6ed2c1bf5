//! Checks a consumer's name that is given as a constant, whose value the macro cannot see.

use crate::message::consumer::{self, InvalidConsumer};

/// Returns the compile error for an invalid name. It has to be a fixed text, because a constant cannot format one.
pub const fn consumer_fault(name: &str) -> Option<&'static str> {
    match consumer::check(name) {
        Ok(()) => None,
        Err(InvalidConsumer::Empty) => Some(
            "the consumer's name is empty, and handlers with the same name share their claims; give this one its own, such as \"billing\"",
        ),
        Err(InvalidConsumer::TooLong { .. }) => Some(
            "the consumer's name is longer than 255 bytes; every claim stores it, so choose a shorter one, such as \"billing\"",
        ),
        Err(InvalidConsumer::Character { .. }) => Some(
            "the consumer's name contains whitespace or a control character, which is easily mistyped elsewhere; join its words with dots, as in \"orders.email\"",
        ),
    }
}
