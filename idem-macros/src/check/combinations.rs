//! Refuses arguments that exclude each other, and arguments that lack another one that they require.

use crate::args::{Args, ArgumentPair};
use crate::check::scope::Scope;
use crate::errors::Errors;

/// Pairs of arguments that cannot be combined. The third element gives the reason, and says what to write instead.
const CONFLICTS: [(&str, &str, &str); 17] = [
    (
        "attempts",
        "time",
        "the claim of a dead letter must outlive its day, whose partition is dropped; leave `time` out, or leave `attempts` out and let `idem::Received::verdict` apply the broker's count",
    ),
    (
        "keep_type",
        "replay",
        "a replayed value comes in an `Outcome`, which `keep_type` removes; leave `keep_type` out if the handler returns a value, and otherwise leave `replay` out",
    ),
    (
        "version",
        "replay",
        "only the latest version of a key is kept, so the values of earlier ones are gone; leave `replay` out",
    ),
    (
        "version",
        "fingerprint",
        "the versions of a key are meant to differ in content; leave `fingerprint` out",
    ),
    (
        "version",
        "business_key",
        "the key already identifies what has the versions; leave `business_key` out, or make it the `key`",
    ),
    (
        "version",
        "each",
        "a batch is claimed in one statement, but versions are compared one by one; leave `each` out and take one message",
    ),
    (
        "version",
        "retain",
        "the row of a key is never pruned, because old versions would then count as new; leave `retain` out",
    ),
    (
        "version",
        "redelivery",
        "the row of a key is never pruned, however long the broker redelivers; leave `redelivery` out",
    ),
    (
        "version",
        "business_retain",
        "there are no business keys with versions; leave `business_retain` out",
    ),
    (
        "version",
        "time",
        "the versions of a key share one row, which would not be found on the next day; leave `time` out",
    ),
    (
        "each",
        "replay",
        "the handler returns one value for the whole batch, so a duplicate in it has none; leave `replay` out",
    ),
    (
        "each",
        "retries",
        "the body consumes the fresh messages, so none are left for a second run; leave `retries` out, and call the handler within `idem::retry` with a clone of the messages",
    ),
    (
        "each",
        "business_key",
        "a batch is claimed in one statement, with one key per message; make it the `key`, or leave `each` out and take one message",
    ),
    (
        "coalesce",
        "each",
        "the messages of a batch already share a transaction; leave `coalesce` out, or leave `each` out and take one message",
    ),
    (
        "coalesce",
        "business_key",
        "a group is claimed in one statement, with one key per message; make it the `key`, or leave `coalesce` out",
    ),
    (
        "coalesce",
        "version",
        "a group is claimed in one statement, but versions are compared one by one; leave `coalesce` out",
    ),
    (
        "coalesce",
        "time",
        "a group is claimed in the plain table only; leave one of them out",
    ),
];

/// Says that `argument` requires the argument `other`.
struct Requirement {
    argument: &'static str,
    other: &'static str,
    /// What is wrong without the other argument.
    reason: &'static str,
    /// The field name for an example of `other`, such as `order_id` in `business_key = "event.order_id"`.
    field: &'static str,
    /// An argument that excludes `other`. If the handler has it, the error advises removing `argument` instead of
    /// adding `other`.
    without: Option<&'static str>,
}

const REQUIREMENTS: [Requirement; 3] = [
    Requirement {
        argument: "gapless",
        other: "version",
        reason: "says that no version is missing, but there is no version",
        field: "version",
        without: None,
    },
    Requirement {
        argument: "business_retain",
        other: "business_key",
        reason: "says how long business keys are kept, but there is no business key",
        field: "order_id",
        without: Some("each"),
    },
    Requirement {
        argument: "from_plain",
        other: "time",
        reason: "is for moving claims into daily partitions, but nothing says which day a message belongs to",
        field: "time",
        without: Some("version"),
    },
];

/// Reports each conflicting pair on its later argument, and then each argument that lacks the one it requires.
///
/// A row of `CONFLICTS` has two arguments that cannot be combined, and the reason. A row of `REQUIREMENTS` says that
/// `argument` requires `other`.
pub(crate) fn check(args: &Args, scope: &Scope, errors: &mut Errors) {
    let mut refused = Vec::new();
    for (one, other, reason) in CONFLICTS {
        if let Some(pair) = args.both(one, other) {
            let ArgumentPair {
                first,
                second,
                second_token,
            } = pair;
            refused.extend([first, second]);
            errors.at(
                second_token,
                format!("`{second}` cannot be combined with `{first}`: {reason}"),
            );
        }
    }

    for requirement in REQUIREMENTS {
        let Requirement {
            argument,
            other,
            reason,
            ..
        } = requirement;
        let Some(at) = args.written(argument) else {
            continue;
        };
        // Skip a requirement that is met. Also skip an argument that is in a conflict, since it may have to go anyway.
        if args.has(other) || refused.contains(&argument) {
            continue;
        }

        // `without` names an argument that conflicts with `other`. If the handler has it, adding `other` would only
        // cause another error.
        let advice = if requirement.without.is_some_and(|without| args.has(without)) {
            format!("leave `{argument}` out")
        } else {
            format!("add `{other} = \"{}\"`", scope.example(requirement.field))
        };
        errors.at(at, format!("`{argument}` {reason}; {advice}"));
    }
}
