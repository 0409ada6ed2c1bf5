//! Parses the argument `in_flight`, which says what a delivery does while another one is processing the same message.

use std::time::Duration;

use syn::Expr;

use crate::args::reader::{Reader, integer};
use crate::errors::nearest;
use crate::types::text;

/// What a delivery does while another delivery is processing the same message.
pub(crate) enum InFlight {
    Wait,
    Fail,
    Within(Duration),
}

const WORDS: [&str; 2] = ["wait", "fail"];

/// The longest wait that `in_flight` accepts. After an hour, every broker has redelivered the message, and other work
/// needs the waiting connection.
const LONGEST: Duration = Duration::from_hours(1);

/// Reads the value of `in_flight`, which says what a delivery does while another one is processing the same message:
/// `"wait"`, `"fail"`, or the longest time to wait. Reports any other value with a suggestion, and returns `None`.
pub(super) fn read(reader: &mut Reader<'_, '_>) -> Option<InFlight> {
    // If the value is not a string, the function `quoted` guesses the string that the error suggests.
    let value = reader.string("the value of `in_flight` goes in quotes", quoted)?;
    let written = value.value();

    // A valid value returns early. Every other arm yields the error message.
    let fault = match written.as_str() {
        "wait" => return Some(InFlight::Wait),
        "fail" => return Some(InFlight::Fail),
        time if time.starts_with(|c: char| c.is_ascii_digit()) => match idem_duration::parse(time) {
            Ok(Duration::ZERO) => {
                "a wait of zero fails at once; write `in_flight = \"fail\"`".to_owned()
            }
            Ok(time) if time <= LONGEST => return Some(InFlight::Within(time)),
            Ok(_) => "a delivery waits for at most one hour, because brokers redeliver long before that; write `in_flight = \"1h\"` or less, or leave it out".to_owned(),
            Err(fault) => fault.advise("in_flight", "5s"),
        },
        // Suggest `fail` for the words that SQL and other libraries use for the same behaviour.
        "nowait" | "no_wait" | "no wait" | "skip" | "error" | "reject" => {
            format!("there is no `in_flight = {written:?}`; to fail at once, write `in_flight = \"fail\"`")
        }
        word => match nearest(word, WORDS) {
            Some(meant) => {
                format!("there is no `in_flight = {word:?}`; did you mean `in_flight = \"{meant}\"`?")
            }
            None => format!(
                "there is no `in_flight = {word:?}`; write `\"fail\"` to fail at once, a time such as `\"5s\"` to wait at most that long, or `\"wait\"`, the default"
            ),
        },
    };
    reader.refuse(value, fault)
}

/// Guesses the string that the user meant by an unquoted value: `fail` and `5s` only lack quotes, and `5` also lacks a
/// unit.
fn quoted(value: &Expr) -> String {
    match (value, integer(value)) {
        (_, Some(number)) if number.suffix().is_empty() => format!("{}s", number.base10_digits()),
        (_, Some(number)) => number.to_string(),
        (Expr::Path(word), _) => nearest(&text(word), WORDS).unwrap_or("fail").to_owned(),
        _ => "5s".to_owned(),
    }
}
