//! Checks the arguments that are expressions over the message, such as `key`.

use syn::Expr;

use crate::args::{Args, template};
use crate::check::arrival;
use crate::check::names::{Misuse, Names};
use crate::check::scope::Scope;
use crate::errors::Errors;
use crate::types::text;

/// Describes one argument that is an expression over the handler's parameters, with the phrases for its error messages.
struct Subject {
    argument: &'static str,
    /// The argument's name in error messages.
    noun: &'static str,
    /// A field for the examples in error messages.
    field: &'static str,
    /// Why a constant is wrong.
    constant: &'static str,
    /// What goes wrong if the messages of a batch share the value, as the end of a sentence.
    shared: &'static str,
    parts: Parts,
}

/// Whether an argument's value may be a tuple.
enum Parts {
    /// Tuples are allowed, up to the longest one that implements the required trait.
    AtMost(usize),
    /// Tuples are not allowed. The text says what the value is, and what it is for.
    One(&'static str),
}

/// Why a key must come from the message.
const KEY_FROM_MESSAGE: &str =
    "a constant makes every message a duplicate of the first, a generated id hides duplicates";

const KEY: Subject = Subject {
    argument: "key",
    noun: "the key",
    field: "id",
    constant: KEY_FROM_MESSAGE,
    shared: "",
    parts: Parts::AtMost(8),
};

const BUSINESS_KEY: Subject = Subject {
    argument: "business_key",
    noun: "the business key",
    field: "order_id",
    constant: KEY_FROM_MESSAGE,
    shared: "",
    parts: Parts::AtMost(8),
};

const FINGERPRINT: Subject = Subject {
    argument: "fingerprint",
    noun: "the fingerprint",
    field: "amount",
    constant: "a constant cannot tell two messages under one key apart",
    shared: "",
    parts: Parts::AtMost(16),
};

const VERSION: Subject = Subject {
    argument: "version",
    noun: "the version",
    field: "version",
    constant: "a constant makes every message but the first a duplicate",
    shared: "",
    parts: Parts::One("integer that orders the messages of a key"),
};

const TIME: Subject = Subject {
    argument: "time",
    noun: "the time",
    field: "time",
    constant: "a fixed time puts all messages into one day, and a time of arrival such as `now()` differs in each delivery, so a redelivery on the next day would run again",
    shared: ", and different when a message comes again in another batch",
    parts: Parts::One("point in time, whose day selects the partition"),
};

const LANE: Subject = Subject {
    argument: "coalesce",
    noun: "the lane",
    field: "account",
    constant: "a constant puts all messages on one connection",
    shared: "",
    parts: Parts::AtMost(8),
};

/// Checks the arguments that describe a message.
pub(super) fn check(args: &Args, scope: &Scope, errors: &mut Errors) {
    let subjects = [
        (KEY, args.key.as_ref().map(|key| &key.expression)),
        (BUSINESS_KEY, args.business_key.as_ref()),
        (FINGERPRINT, args.fingerprint.as_ref()),
        (VERSION, args.version.as_ref()),
        (LANE, args.lane.as_ref()),
        (TIME, args.time.as_ref().map(|time| &time.expression)),
    ];
    for (subject, expression) in subjects {
        if let Some(expression) = expression {
            subject.check(expression, scope, errors);
        }
    }
}

impl Subject {
    /// Reports an expression that is certainly wrong: it is a constant, reads a clock as `time`, uses the transaction,
    /// or uses a name that is not a parameter.
    ///
    /// `self` describes the argument, such as `key`, and has the phrases for its error messages. `scope` lists the
    /// names that the expression may use.
    fn check(&self, expression: &Expr, scope: &Scope, errors: &mut Errors) {
        let Self { argument, noun, .. } = self;
        let example = format!("as in `{argument} = \"{}\"`", scope.example(self.field));

        // Refuse a `time` that reads a clock, such as `Utc::now()`.
        if *argument == "time"
            && let Some(clock) = arrival::find(expression)
        {
            let text = format!(
                "`{}` is the time of arrival, which differs in each delivery: a redelivery on the next day would not find the earlier claim, and would run again; take the time from the message, {example}",
                text(&clock)
            );
            return errors.at(clock, text);
        }

        // Refuse a tuple that is too long or not allowed here, and report nothing else about it.
        let errors_before = errors.count();
        self.check_length(expression, errors);
        if errors.count() > errors_before {
            return;
        }

        // Collect the names in the expression. `worst` is the most serious misuse among them, if there is one.
        let names = Names::collect(expression, scope);
        let worst = names.worst();
        let parameters = scope.list();
        let name = worst.map_or_default(|(_, path)| text(&path.path));
        let fault = match worst {
            Some((Misuse::Transaction, _)) => format!(
                "{noun} is taken from the transaction, which is new in every delivery; take it from the message, {example}"
            ),
            Some((Misuse::Batch, _)) => format!(
                "{noun} belongs to one message, and `{name}` holds all of them; take it from {parameters}, {example}"
            ),
            // The name is unknown. It may be the text of a template, such as `order` in `order-{id}`.
            Some((_, path)) => {
                if let Some(advice) = template::advice(argument, &text(expression))
                    && !text(expression).contains(&format!("{{ {name}"))
                {
                    return errors.at(path, advice);
                }
                let hint = scope.hint(&name, &format!(", {example}"));
                format!("{noun} names `{name}`, which is {}; {hint}", scope.stranger())
            }
            // Every name is allowed, and at least one holds the message, so the expression is valid.
            None if names.mention_message => return,
            // In the remaining cases, the expression does not use the message at all.
            None if scope.is_batch() => format!(
                "{noun} does not depend on the single message, so it is the same for all messages of the batch{}; take it from {parameters}, {example}",
                self.shared
            ),
            None => format!(
                "{noun} mentions no parameter of the handler, so it does not depend on the message: {}; build it from {parameters}, {example}",
                self.constant
            ),
        };

        // Show the error on the wrong name if there is one, and otherwise on the whole expression.
        match worst {
            Some((_, path)) => errors.at(path, fault),
            None => errors.at(expression, fault),
        }
    }

    /// Refuses a tuple where a single value is needed, and a tuple that is too long to implement the runtime's trait.
    fn check_length(&self, expression: &Expr, errors: &mut Errors) {
        let Self { argument, noun, .. } = self;
        match (expression, &self.parts) {
            (Expr::Tuple(_), Parts::One(what)) => errors.at(
                expression,
                format!(
                    "{noun} is one {what}; name that, as in `{argument} = \"event.{}\"`",
                    self.field
                ),
            ),
            (Expr::Tuple(tuple), Parts::AtMost(most)) => {
                if tuple.elems.len() > *most {
                    errors.at(
                        expression,
                        format!(
                            "{noun} has at most {most} parts at one level, and this one has {}; nest some, as in `{argument} = \"(a, (b, c))\"`",
                            tuple.elems.len()
                        ),
                    );
                }
                for part in &tuple.elems {
                    self.check_length(part, errors);
                }
            }
            (Expr::Paren(paren), _) => self.check_length(&paren.expr, errors),
            (Expr::Group(group), _) => self.check_length(&group.expr, errors),
            _ => {}
        }
    }
}
