//! Reads the arguments that are numbers.

use proc_macro2::{Literal, Span};
use syn::{Expr, ExprUnary, UnOp, parse_quote_spanned};

use crate::args::reader::{Reader, integer};

/// The argument `retries = 3`.
pub(crate) struct Retries {
    pub(crate) number: Literal,
    pub(crate) spans: ArgumentSpans,
}

/// The spans of an argument's first and last tokens. Stable Rust cannot join them into one span.
#[derive(Clone, Copy)]
pub(crate) struct ArgumentSpans {
    pub(crate) start: Span,
    pub(crate) end: Span,
}

/// The largest value of `retries`. It is small because each retry holds a connection, and delays the messages behind
/// it.
const MOST_RETRIES: u64 = 10;

/// Reads the value of `retries`. Reports an error and returns `None` unless it is a plain number from 1 to
/// `MOST_RETRIES`.
pub(super) fn retries(reader: &mut Reader<'_, '_>) -> Option<Retries> {
    let value = reader.literal()?;
    let Some(number) = integer(&value).filter(|number| number.suffix().is_empty()) else {
        let fault = format!("`retries` is a number from 1 to {MOST_RETRIES}; write `retries = 3`");
        return reader.refuse(value, fault);
    };

    match number.base10_parse() {
        Ok(0) => reader.refuse(number, "no retries is the default; leave `retries` out"),
        Ok(retries) if retries <= MOST_RETRIES => {
            let mut literal = Literal::u64_unsuffixed(retries);
            literal.set_span(number.span());
            // Keep the argument's position, so that rustc can show errors in the generated retry loop there.
            Some(Retries {
                number: literal,
                spans: ArgumentSpans {
                    start: reader.name.span(),
                    end: number.span(),
                },
            })
        }
        _ => reader.refuse(
            number,
            format!(
                "every retry holds a connection and keeps the messages behind it waiting; write `retries = {MOST_RETRIES}` or less, and let the broker redeliver after that"
            ),
        ),
    }
}

pub(super) fn attempts(reader: &mut Reader<'_, '_>) -> Option<Literal> {
    let value = reader.literal()?;
    let number = integer(&value).filter(|number| number.suffix().is_empty());
    match number.and_then(|number| number.base10_parse().ok()) {
        Some(0) => reader.refuse(value, "with `attempts = 0`, every message would be dead-lettered without running; write \
            `attempts = 1` to dead-letter a message on its first failure, or leave `attempts` out to retry forever"),
        Some(attempts) => Some(Literal::u32_unsuffixed(attempts)),
        None => reader.refuse(value, "`attempts` is how often a message is tried before it becomes a dead letter, as a plain positive number; write `attempts = 5`"),
    }
}

/// Reads the version that each key starts with. `gapless` without a value means 1.
pub(super) fn gapless(reader: &mut Reader<'_, '_>) -> Option<Expr> {
    if reader.is_at_end() {
        return Some(parse_quote_spanned!(reader.name.span()=> 1));
    }
    let value = reader.literal()?;
    if is_version(&value) {
        return Some(value);
    }
    reader.refuse(
        value,
        "`gapless` takes the first version as a number; write `gapless = 0`, or `gapless` alone if it is 1",
    )
}

/// Whether the value is an integer literal, possibly negative, that has no suffix and fits an `i64`.
fn is_version(value: &Expr) -> bool {
    let (sign, number) = match value {
        Expr::Unary(ExprUnary {
            op: UnOp::Neg(_), expr, ..
        }) => ("-", &**expr),
        _ => ("", value),
    };
    integer(number).is_some_and(|number| {
        let text = format!("{sign}{}", number.base10_digits());
        number.suffix().is_empty() && text.parse::<i64>().is_ok()
    })
}
