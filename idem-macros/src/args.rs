//! Parses the arguments of `#[idempotent(..)]`.

use std::time::Duration;

use proc_macro2::{Literal, Span, TokenStream, TokenTree};
use syn::ext::IdentExt;
use syn::parse::{ParseStream, Parser};
use syn::{Expr, Ident, Path};

use crate::errors::{Errors, nearest};

mod consumer;
mod each;
pub(crate) mod effect;
mod in_flight;
mod isolation;
mod numbers;
mod reader;
pub(crate) mod template;
mod timing;
mod window;
mod written;

pub(crate) use crate::args::consumer::Consumer;
pub(crate) use crate::args::each::Each;
pub(crate) use crate::args::in_flight::InFlight;
pub(crate) use crate::args::numbers::{ArgumentSpans, Retries};
use crate::args::reader::{Reader, skip_to_comma};
pub(crate) use crate::args::timing::Backoff;
pub(crate) use crate::args::window::{CENTURY, Window};
pub(crate) use crate::args::written::ExprWithText;

/// One argument: its name, an example of it for error messages, and the function that reads its value into [`Args`].
type Row = (&'static str, &'static str, fn(&mut Args, &mut Reader<'_, '_>));

const ARGUMENTS: [Row; 28] = [
    ("key", "key = \"event.id\"", |args, reader| {
        args.key = reader.expression_with_text();
    }),
    ("consumer", "consumer = \"billing\"", |args, reader| {
        args.consumer = consumer::read(reader);
    }),
    ("business_key", "business_key = \"event.order_id\"", |args, reader| {
        args.business_key = reader.expression();
    }),
    ("replay", "replay", |_, reader| {
        reader.flag(" to have a duplicate return what the first delivery returned");
    }),
    ("fingerprint", "fingerprint = \"event.amount\"", |args, reader| {
        args.fingerprint = reader.expression();
    }),
    ("version", "version = \"event.version\"", |args, reader| {
        args.version = reader.expression();
    }),
    ("gapless", "gapless = 1", |args, reader| {
        args.gapless = numbers::gapless(reader);
    }),
    ("in_flight", "in_flight = \"fail\"", |args, reader| {
        args.in_flight = in_flight::read(reader);
    }),
    ("isolation", "isolation = \"serializable\"", |args, reader| {
        args.isolation = isolation::read(reader);
    }),
    ("retries", "retries = 3", |args, reader| {
        args.retries = numbers::retries(reader);
    }),
    ("attempts", "attempts = 5", |args, reader| {
        args.attempts = numbers::attempts(reader);
    }),
    ("timeout", "timeout = \"30s\"", |args, reader| {
        args.timeout = timing::timeout(reader);
    }),
    ("backoff", "backoff = \"1s..5m\"", |args, reader| {
        args.backoff = timing::backoff(reader);
    }),
    ("letter_retain", "letter_retain = \"30d\"", |args, reader| {
        args.letter_retain = window::retain(reader);
    }),
    ("each", "each = \"event in events\"", |args, reader| {
        args.each = each::read(reader);
    }),
    ("coalesce", "coalesce = \"event.account\"", |args, reader| {
        if !reader.is_at_end() {
            args.lane = reader.expression();
        }
    }),
    ("retain", "retain = \"7d\"", |args, reader| {
        args.retain = window::retain(reader);
    }),
    ("redelivery", "redelivery = \"4d\"", |args, reader| {
        args.redelivery = window::redelivery(reader);
    }),
    ("business_retain", "business_retain = \"365d\"", |args, reader| {
        args.business_retain = window::retain(reader);
    }),
    ("time", "time = \"event.time\"", |args, reader| {
        args.time = reader.expression_with_text();
    }),
    ("from_plain", "from_plain", |_, reader| {
        reader.flag(" while claims move from the plain table into daily partitions");
    }),
    ("pool", "pool = \"self.pool\"", |args, reader| {
        args.pool = reader.expression();
    }),
    ("received", "received = \"received\"", |args, reader| {
        args.received = reader.expression();
    }),
    ("allow_pool", "allow_pool", |_, reader| {
        reader.flag(" to permit a pool among the parameters");
    }),
    ("allow_lock", "allow_lock", |_, reader| {
        reader.flag(" to permit a lock in the body that guards no rows");
    }),
    ("allow_shared_consumer", "allow_shared_consumer", |_, reader| {
        reader.flag(" on each handler that shares its consumer's name on purpose");
    }),
    ("keep_type", "keep_type", |_, reader| {
        reader.flag(" to return `Result<(), E>` as declared, without an `Outcome`");
    }),
    ("crate", "crate = \"my_crate::idem\"", |args, reader| {
        args.root = reader.value("the path of the library", Path::parse_mod_style);
    }),
];

/// Maps the name that other libraries use for an option to our argument. These names are too different from ours to be
/// found as typos.
fn synonym(name: &str) -> Option<&'static str> {
    match name {
        "retry" => Some("retries"),
        "max_attempts" | "tries" | "max_deliveries" | "dead_letter" | "dead_letters" | "dlq" => Some("attempts"),
        "deadline" | "time_limit" | "max_duration" => Some("timeout"),
        "delay" | "retry_delay" | "retry_after" | "policy" => Some("backoff"),
        "batch" => Some("each"),
        "group" | "group_commit" => Some("coalesce"),
        "ttl" | "expire" | "expires" | "expiry" | "retention" | "keep" | "keep_for" | "window" => Some("retain"),
        "timestamp" | "occurred_at" | "created_at" | "event_time" => Some("time"),
        _ => None,
    }
}

/// For a setting that belongs to the deployment, returns the call of the service's builder that makes it.
fn builder_call(name: &str) -> Option<&'static str> {
    match name {
        "limit" | "concurrency" | "max_concurrency" | "parallelism" | "workers" => Some(".limit_of(handler, 2)"),
        "rate" | "rate_limit" | "throttle" => Some(".rate_of(handler, 10, Duration::from_secs(1))"),
        _ => None,
    }
}

/// The parsed arguments of one `#[idempotent(..)]`.
///
/// An argument with an invalid value is `None` here, and its error was already reported. [`Args::has`] still returns
/// `true` for that argument, so that it is not also reported as missing.
#[derive(Default)]
pub(crate) struct Args {
    pub(crate) key: Option<ExprWithText>,
    pub(crate) consumer: Option<Consumer>,
    pub(crate) business_key: Option<Expr>,
    pub(crate) fingerprint: Option<Expr>,
    pub(crate) version: Option<Expr>,
    /// The version that each key starts with.
    pub(crate) gapless: Option<Expr>,
    pub(crate) in_flight: Option<InFlight>,
    /// The variant of the runtime's `Isolation`, such as `Serializable`.
    pub(crate) isolation: Option<Ident>,
    pub(crate) retries: Option<Retries>,
    pub(crate) attempts: Option<Literal>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) backoff: Option<Backoff>,
    pub(crate) letter_retain: Option<Window>,
    pub(crate) each: Option<Each>,
    /// The value of `coalesce`. Calls with the same value are queued for the same connection.
    pub(crate) lane: Option<Expr>,
    pub(crate) retain: Option<Window>,
    pub(crate) redelivery: Option<Window>,
    pub(crate) business_retain: Option<Window>,
    pub(crate) time: Option<ExprWithText>,
    pub(crate) pool: Option<Expr>,
    pub(crate) received: Option<Expr>,
    /// The value of `crate`: the path under which the user imports the library.
    pub(crate) root: Option<Path>,
    /// The name and the token of each argument, in source order. A misspelt argument is listed under its correct name.
    written: Vec<(&'static str, Ident)>,
    /// The name and the value of each argument as text, which operators are shown.
    pub(crate) texts: Vec<(&'static str, String)>,
    /// The first value that the user gave without a name, as in `#[idempotent("billing")]`.
    positional: Option<TokenTree>,
}

/// Two arguments that are both present, in source order.
pub(crate) struct ArgumentPair<'a> {
    pub(crate) first: &'static str,
    pub(crate) second: &'static str,
    /// The token of the second argument's name, on which an error about the pair is shown.
    pub(crate) second_token: &'a Ident,
}

/// Parses all arguments. After a wrong one, parsing continues at the next comma, so that all errors are found.
pub(crate) fn parse(tokens: TokenStream, errors: &mut Errors) -> Args {
    let mut args = Args::default();
    let parser = |input: ParseStream<'_>| {
        while !input.is_empty() {
            if let Err(error) = args.parse_one(input, errors) {
                errors.push(error);
            }
            skip_to_comma(input, &ARGUMENTS.map(|(name, ..)| name))?;
        }
        Ok(())
    };
    if let Err(error) = parser.parse2(tokens) {
        errors.push(error);
    }
    args
}

impl Args {
    /// Returns the token of an argument's name, whose span errors can point at, or `None` if the argument is absent.
    pub(crate) fn written(&self, name: &str) -> Option<&Ident> {
        self.written
            .iter()
            .find(|(written, _)| *written == name)
            .map(|(_, at)| at)
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.written(name).is_some()
    }

    /// Returns the names and the expressions of `key` and `business_key`, as far as they are present.
    pub(crate) fn keys(&self) -> impl Iterator<Item = (&'static str, &Expr)> {
        let key = self.key.iter().map(|key| ("key", &key.expression));
        key.chain(self.business_key.iter().map(|key| ("business_key", key)))
    }

    /// Returns these two arguments in source order, or `None` unless both are present.
    pub(crate) fn both(&self, one: &str, other: &str) -> Option<ArgumentPair<'_>> {
        let mut present = self.written.iter().filter(|(name, _)| *name == one || *name == other);
        let (first, _) = present.next()?;
        let (second, second_token) = present.next()?;
        Some(ArgumentPair {
            first,
            second,
            second_token,
        })
    }

    /// Drops all arguments except those that shape the handler's signature. After an error, the attribute expands with
    /// only these, so that the handler's callers get no follow-up errors.
    pub(crate) fn keep_signature_only(mut self) -> Self {
        self.written
            .retain(|(name, _)| ["each", "pool", "keep_type"].contains(name));
        Self {
            root: self.root,
            written: self.written,
            ..Self::default()
        }
    }

    /// Parses one argument into `self`, up to but not including its comma. An unknown name, a repeated name and an
    /// invalid value are added to `errors`. Returns `Err` only if the input starts with neither a name nor a literal.
    fn parse_one(&mut self, input: ParseStream<'_>, errors: &mut Errors) -> syn::Result<()> {
        if !input.peek(Ident::peek_any) {
            let value: TokenTree = input.parse()?;
            // This is a value without a name, as in `#[idempotent("billing")]`. Keep it for `check_present`, which
            // reports it once we know which name is missing.
            if matches!(value, TokenTree::Literal(_)) {
                self.positional.get_or_insert(value);
                return Ok(());
            }
            let text = format!("expected the name of an argument: {}", names());
            return Err(syn::Error::new_spanned(value, text));
        }

        // `ARGUMENTS` has a row for each argument: its name, an example for error messages, and the function that
        // stores its value in `self`.
        let name = Ident::parse_any(input)?;
        match ARGUMENTS.into_iter().find(|(argument, ..)| name == argument) {
            None => self.unknown(&name, errors),
            Some((argument, ..)) if self.has(argument) => {
                errors.at(&name, format!("`{name}` is given twice; keep the one you mean"));
            }
            Some((argument, form, read)) => {
                let mut reader = Reader {
                    name: &name,
                    form,
                    input,
                    errors,
                };
                let start = input.cursor();
                read(self, &mut reader);
                self.texts.push((argument, written::value(start, input.cursor())));

                // Record the argument even if its value was invalid, so that it is not also reported as missing.
                self.written.push((argument, name));
            }
        }
        Ok(())
    }

    /// Reports an unknown argument, and suggests the name that the user probably meant.
    fn unknown(&mut self, at: &Ident, errors: &mut Errors) {
        let name = at.to_string();
        if let Some(call) = builder_call(&name) {
            let text = format!("`{name}` depends on the deployment, so it is set on the service; write `{call}` there");
            return errors.at(at, text);
        }
        let meant = synonym(&name).or_else(|| nearest(&name, ARGUMENTS.map(|(argument, ..)| argument)));
        let Some(meant) = meant else {
            let names = names();
            return errors.at(at, format!("there is no argument `{name}`; the arguments are {names}"));
        };
        errors.at(at, format!("there is no argument `{name}`; did you mean `{meant}`?"));
        if !self.has(meant) {
            self.written.push((meant, at.clone()));
        }
    }

    /// Reports a missing `key` or `consumer`, with a fix that the user can paste. `example` is a key over one of the
    /// handler's parameters, and `item` is the span of the handler's `fn`.
    pub(crate) fn check_present(&self, example: &str, item: Span, errors: &mut Errors) {
        let lacks_key = !self.has("key");
        let lacks_consumer = !self.has("consumer");

        if let Some(value) = &self.positional {
            // The user gave a value without a name. If exactly one of `key` and `consumer` is missing, suggest the
            // value for that one.
            let form = if lacks_key && !lacks_consumer {
                format!("`key = {value}`")
            } else if lacks_consumer && !lacks_key {
                format!("`consumer = {value}`")
            } else {
                format!("`key = \"{example}\", consumer = \"billing\"`")
            };
            let text = format!("arguments are named, so that key and consumer cannot be mixed up; write {form}");
            return errors.at(value, text);
        }

        let fault = if lacks_key && lacks_consumer {
            format!(
                "`#[idempotent]` needs to know what identifies a message and who consumes it; write `#[idempotent(key = \"{example}\", consumer = \"billing\")]`"
            )
        } else if lacks_key {
            format!(
                "`key` is missing: it is the same in every delivery of a message, and differs between messages; add `key = \"{example}\"`"
            )
        } else if lacks_consumer {
            "`consumer` is missing: the name that keeps this handler's claims apart from those of other handlers; add `consumer = \"billing\"`".to_owned()
        } else {
            return;
        };
        errors.at_attribute(item, fault);
    }
}

/// Lists the names of all arguments, for an error message.
fn names() -> String {
    ARGUMENTS.map(|(name, ..)| format!("`{name}`")).join(", ")
}
