//! Parses the arguments that say how long a call may take, and how long a message waits between attempts: `timeout` and
//! `backoff`.

use std::time::Duration;

use syn::{Expr, LitStr};

use crate::args::reader::{Reader, integer};

/// The argument `backoff = "1s..5m"`.
pub(crate) struct Backoff {
    pub(crate) first: Duration,
    pub(crate) longest: Duration,
}

/// The longest timeout or delay.
const YEAR: Duration = Duration::from_hours(365 * 24);

const BACKOFF: &str = "1s..5m";

/// Reads the value of `timeout`. Reports any other value than a duration with a suggestion, and returns `None`.
pub(super) fn timeout(reader: &mut Reader<'_, '_>) -> Option<Duration> {
    let value = reader.string("the value of `timeout` goes in quotes", quoted)?;
    let fault = match idem_duration::parse(&value.value()) {
        Ok(Duration::ZERO) => "a timeout of zero would cancel every call; write `timeout = \"30s\"`".to_owned(),
        Ok(time) if time <= YEAR => return Some(time),
        Ok(_) => "a timeout can be at most a year; leave `timeout` out to have none".to_owned(),
        Err(fault) => fault.advise("timeout", "30s"),
    };
    reader.refuse(value, fault)
}

/// Reads the value of `backoff`: the first and the longest delay, with `..` between them.
pub(super) fn backoff(reader: &mut Reader<'_, '_>) -> Option<Backoff> {
    let value = reader.string("the value of `backoff` goes in quotes", |_| BACKOFF.to_owned())?;
    match delays(&value) {
        Ok(backoff) => Some(backoff),
        Err(fault) => reader.refuse(value, fault),
    }
}

fn delays(value: &LitStr) -> Result<Backoff, String> {
    let written = value.value();
    let Some((first, longest)) = written.split_once("..") else {
        let constant = match idem_duration::parse(&written) {
            Ok(delay) if !delay.is_zero() => format!(", or `backoff = \"{written}..{written}\"` for a constant one"),
            _ => String::new(),
        };
        return Err(format!(
            "`backoff` takes the first and the longest delay; write `backoff = \"{BACKOFF}\"` for a delay that doubles{constant}"
        ));
    };

    let parse =
        |delay| idem_duration::parse(delay).map_err(|fault| format!("{fault}; write `backoff = \"{BACKOFF}\"`"));
    let backoff = Backoff {
        first: parse(first.trim())?,
        longest: parse(longest.trim_start_matches('=').trim())?,
    };
    let fault = if backoff.first.is_zero() {
        "a first delay of zero would never grow"
    } else if backoff.first > backoff.longest {
        "the first delay comes first, and the longest second"
    } else if backoff.longest > YEAR {
        "a delay can be at most a year"
    } else {
        return Ok(backoff);
    };
    Err(format!("{fault}; write `backoff = \"{BACKOFF}\"`"))
}

/// Guesses the string that the user meant by an unquoted value: `30s` only lacks quotes, and `30` also lacks a unit.
fn quoted(value: &Expr) -> String {
    match integer(value) {
        Some(number) if number.suffix().is_empty() => format!("{}s", number.base10_digits()),
        Some(number) => number.to_string(),
        None => "30s".to_owned(),
    }
}
