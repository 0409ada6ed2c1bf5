//! Parses the arguments that say how long rows are kept and how long the broker may redeliver: `retain`,
//! `business_retain`, `letter_retain` and `redelivery`.

use std::time::Duration;

use syn::{Expr, LitStr};

use crate::args::reader::{Reader, integer};
use crate::errors::nearest;
use crate::types::text;

/// How long claims are kept, or how long a broker may redeliver.
pub(crate) struct Window {
    /// `None` means forever.
    pub(crate) length: Option<Duration>,
    /// The value as written, for errors.
    pub(crate) value: LitStr,
}

/// The longest finite value of `retain` and similar arguments. A longer one is as good as `forever`, and could exceed
/// the range of dates in a database.
pub(crate) const CENTURY: Duration = Duration::from_hours(100 * 365 * 24);

const FOREVER: &str = "forever";

/// Reads `retain`, `business_retain` or `letter_retain`: a duration, or `"forever"`, for which the result has no
/// `length`. Reports any other value with a suggestion, and returns `None`.
pub(super) fn retain(reader: &mut Reader<'_, '_>) -> Option<Window> {
    // Choose the words for this argument's error messages.
    let name = reader.name;
    let (example, noun, harm) = match name.to_string().as_str() {
        "retain" => ("7d", "claim", "cannot stop a redelivery"),
        "letter_retain" => ("30d", "dead letter", "is a lost message"),
        _ => ("365d", "claim", "cannot stop a redelivery"),
    };

    let value = string(reader, example)?;
    let written = value.value();
    let fault = match written.to_lowercase().as_str() {
        // Accept only the lower-case spelling. A later arm reports `"Forever"` as a typo.
        FOREVER if written == FOREVER => {
            return Some(Window { length: None, value });
        }
        "never" | "none" | "infinite" | "infinity" | "unlimited" | "always" | "ever" => {
            format!("there is no `{name} = {written:?}`; to keep {noun}s forever, write `{name} = \"{FOREVER}\"`")
        }
        word if nearest(word, [FOREVER]).is_some() => {
            format!("there is no `{name} = {written:?}`; did you mean `{name} = \"{FOREVER}\"`?")
        }
        _ => {
            // The value has to be a duration. `bounded` parses it, and reports these errors if it is zero or too long.
            let zero = format!("a {noun} kept for no time {harm}; write `{name} = \"{example}\"`, or your own window");
            let endless = format!(
                "`{written}` is longer than a century; to keep {noun}s forever, write `{name} = \"{FOREVER}\"`"
            );
            return bounded(reader, value, example, zero, endless);
        }
    };
    reader.refuse(value, fault)
}

/// Reads `redelivery`, which has to be a finite duration.
pub(super) fn redelivery(reader: &mut Reader<'_, '_>) -> Option<Window> {
    let example = "4d";
    let value = string(reader, example)?;
    let zero = format!(
        "if the broker never redelivered, there would be nothing to remember; write how long yours may redeliver, as in `redelivery = \"{example}\"`"
    );
    let endless = format!(
        "if the broker redelivers forever, claims must be kept forever: write `retain = \"{FOREVER}\"`, and leave `redelivery` out"
    );
    if nearest(&value.value().to_lowercase(), [FOREVER]).is_some() {
        return reader.refuse(value, endless);
    }
    bounded(reader, value, example, zero, endless)
}

/// Parses a finite duration for `retain` or a similar argument. `zero` is the error message for a duration of zero, and
/// `endless` for one over a century.
fn bounded(reader: &mut Reader<'_, '_>, value: LitStr, example: &str, zero: String, endless: String) -> Option<Window> {
    let written = value.value();
    let fault = match idem_duration::parse(&written) {
        Ok(Duration::ZERO) => zero,
        Ok(length) if length <= CENTURY => {
            let length = Some(length);
            return Some(Window { length, value });
        }
        Ok(_) => endless,
        Err(fault) => match with_unit(written.trim()) {
            Some(meant) => format!("{fault}; write `{} = \"{meant}\"`", reader.name),
            None => fault.advise(&reader.name.to_string(), example),
        },
    };
    reader.refuse(value, fault)
}

fn string(reader: &mut Reader<'_, '_>, example: &str) -> Option<LitStr> {
    let reason = format!("the value of `{}` goes in quotes", reader.name);
    reader.string(&reason, |value| quoted(value).unwrap_or_else(|| example.to_owned()))
}

/// Guesses the string that the user meant by an unquoted value: `7d` and `forever` only lack quotes, and `7` also lacks
/// a unit.
fn quoted(value: &Expr) -> Option<String> {
    if let Some(number) = integer(value) {
        if number.suffix().is_empty() {
            return with_unit(number.base10_digits());
        }
        let number = number.to_string();
        return match idem_duration::parse(&number) {
            Ok(_) => Some(number),
            Err(fault) => fault.meant().map(str::to_owned),
        };
    }
    // Match the end of a path, so that `Retain::Forever` is recognised too.
    let is_forever = matches!(value, Expr::Path(_)) && text(value).to_lowercase().ends_with(FOREVER);
    if is_forever { Some(FOREVER.to_owned()) } else { None }
}

/// Guesses the unit of a bare number: `7` means days, but `604800` means the seconds of a week.
fn with_unit(number: &str) -> Option<String> {
    let number: u64 = number.parse().ok().filter(|number| *number > 0)?;
    let means_days = number <= 366;
    let unit = if means_days { 24 * 60 * 60 } else { 1 };
    let length = Duration::from_secs(number.saturating_mul(unit));
    Some(idem_duration::write(length))
}
