//! Checks a handler's effects against its arguments and against each other.

use quote::ToTokens as _;
use syn::{Expr, FnArg, Ident, Type};

use crate::args::Args;
use crate::check::names::{Misuse, Names, mentions};
use crate::check::scope::Scope;
use crate::errors::Errors;
use crate::handler::{Effect, Handler};
use crate::types::{bindings, find_impl_trait, text};

/// The arguments that a handler with an effect cannot have, each with the reason.
const CONFLICTS: [(&str, &str); 2] = [
    (
        "each",
        "an effect belongs to one message, and a batch is assembled again for each delivery; leave `each` out and \
         take one message",
    ),
    (
        "version",
        "two versions in flight would both call, and one would then turn out stale; leave `version` out, and make the version part of the `key`",
    ),
];

/// The arguments that exclude `no_ledger`, each with the reason. The *ledger* is the table that records an effect's
/// calls.
const NEED_LEDGER: [(&str, &str); 2] = [
    (
        "attempts",
        "a dead letter may be replayed after the provider has forgotten the key",
    ),
    (
        "business_key",
        "another message may ask for the same action after the provider has forgotten the key",
    ),
];

/// Reports the mistakes in a handler's effects, the parameters under `#[effect(..)]` that each call an external API
/// before the transaction begins.
pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    // Refuse the arguments of `#[idempotent]` that cannot be combined with any effect.
    for (argument, reason) in CONFLICTS {
        if !handler.effects.is_empty()
            && let Some(at) = args.written(argument)
        {
            errors.at(at, format!("`{argument}` cannot be combined with an effect: {reason}"));
        }
    }

    // Check the effects in the order in which they run. `scope` holds the names that their expressions may use, and
    // starts with the handler's ordinary parameters.
    let mut scope = Scope::for_handler(handler);
    for effect in &handler.effects {
        // `later` starts with this effect, whose own result is not available to its expressions either.
        let (earlier, later) = handler.effects.split_at(effect.place);
        check_parameter(effect, earlier, &scope, errors);
        check_no_ledger(effect, args, errors);
        let checker = Checker {
            handler,
            scope: &scope,
            later,
        };
        checker.check_expressions(effect, errors);

        // Add this effect's parameter to the scope, because later effects may use its result.
        scope.message.extend(
            bindings(&effect.parameter.pat)
                .iter()
                .map(|name| name.ident.to_string()),
        );
    }
}

/// Checks the name and the type of an effect's parameter. `earlier` has the effects that run before it,
/// and `scope` the names that other parameters already use.
fn check_parameter(effect: &Effect, earlier: &[Effect], scope: &Scope, errors: &mut Errors) {
    let pattern = &effect.parameter.pat;
    let ty = &effect.parameter.ty;
    let name = effect.name();
    let names = bindings(pattern);
    let is_taken = |name: &Ident| {
        scope
            .message
            .iter()
            .chain(&scope.transaction)
            .any(|taken| name == taken)
    };

    // `name` is the name under which the effect's result is stored. `names` are the variables that the body sees.
    if name.is_empty() {
        errors.at(pattern, "an effect is stored under its parameter's name, and this one has none; name the parameter, or add `name = \"charge\"`");
    } else if earlier.iter().any(|other| other.name() == name) {
        errors.at(pattern, format!("two effects are named `{name}`, so the second would get the first one's result and never be called; rename one"));
    } else if let Some(name) = names.iter().find(|name| is_taken(&name.ident)) {
        errors.at(name, "another parameter has this name; rename one");
    }

    if matches!(**ty, Type::Reference(_)) || find_impl_trait(ty).is_some() {
        errors.at(ty, "an effect's result is read back from the ledger, so it needs an owned, concrete type, such as `String` or your own struct");
    }
}

/// Refuses `no_ledger` if another argument needs the record of calls, or if the handler lacks `redelivery`.
///
/// The ledger is the table that records each call. With `no_ledger`, only the external API's memory of idempotency keys
/// keeps a repeated call from acting twice.
fn check_no_ledger(effect: &Effect, args: &Args, errors: &mut Errors) {
    let Some(at) = &effect.args.no_ledger else {
        return;
    };
    let conflict_in_effect = if effect.args.find.is_some() {
        Some(("find", "nothing records that there is a call to ask about"))
    } else if effect.args.read.is_some() {
        Some(("read", "a skip could hide an earlier call"))
    } else {
        None
    };
    let conflict_in_handler = NEED_LEDGER.into_iter().find(|(other, _)| args.has(other));

    if let Some((other, reason)) = conflict_in_handler.or(conflict_in_effect) {
        errors.at(
            at,
            format!("`no_ledger` cannot be combined with `{other}`: {reason}; leave `no_ledger` out"),
        );
    } else if !args.has("redelivery") {
        errors.at(at, "`no_ledger` is safe only if the provider remembers keys for longer than the broker redelivers; add your broker's limit to `#[idempotent]`, as in `redelivery = \"12h\"`");
    }
}

/// Whether an expression uses this name, as far as its tokens tell.
pub(crate) fn uses(expression: &Expr, name: &str) -> bool {
    let scope = Scope {
        message: vec![name.to_owned()],
        others: Vec::new(),
        batch: None,
        transaction: None,
    };
    Names::collect(expression, &scope).mention_message
}

/// Checks the expressions of one effect: `via`, `request`, `read`, `call` and `find`.
struct Checker<'a> {
    handler: &'a Handler,
    /// The names that the effect may use: the handler's parameters, and the results of earlier effects.
    scope: &'a Scope,
    /// This effect and the ones after it, whose results do not exist yet.
    later: &'a [Effect],
}

impl Checker<'_> {
    /// Reports the mistakes in the expressions of one `#[effect(..)]`: `via`, `request`, `read`, `call` and `find`.
    fn check_expressions(&self, Effect { args, .. }: &Effect, errors: &mut Errors) {
        // `via` becomes a `const`, so it can use neither a parameter of the handler nor `Self`.
        if let Some(via) = &args.via
            && (Names::collect(via, self.scope).mention_message
                || mentions(via.to_token_stream(), &["Self".to_owned()]))
        {
            errors.at(via, "the provider is checked at compile time, so it is a constant outside the `impl`; declare `const STRIPE: Provider = Provider::keyed(..)`, and write `via = \"STRIPE\"`");
        }

        if let (Some(request), Some(_)) = (&args.request, &args.read) {
            errors.at(request, "`read` returns the request, so there cannot be another; leave `request` out, and let `read` return all that the call needs");
        }

        // Check each expression with the extra variables that it may use. `read` gets the transaction's name, `call`
        // gets `key` and possibly `request`, and `find` gets `key`.
        let transaction = self.scope.transaction.as_deref();
        for (argument, expression, given) in [
            ("request", &args.request, &[][..]),
            ("read", &args.read, transaction.as_slice()),
            ("call", &args.call, args.given_to_call()),
            ("find", &args.find, &["key"]),
        ] {
            if let Some(expression) = expression
                && let Some(fault) = self.fault(argument, expression, given)
            {
                errors.at(expression, fault);
            }
        }
    }

    /// Returns the error message for the first mistake in an expression, if it has one. `given` lists the variables
    /// that the attribute defines for the expression, such as `key`.
    fn fault(&self, argument: &str, expression: &Expr, given: &[&str]) -> Option<String> {
        // Whether the expression uses this name for something other than one of the `given` variables.
        let is_used = |name: &Ident| !given.iter().any(|given| name == given) && uses(expression, &name.to_string());
        let scope = Scope {
            message: self.scope.message.clone(),
            others: given.iter().map(ToString::to_string).collect(),
            batch: None,
            // Only `read` may use the transaction's name, which there stands for a read-only connection. For the other
            // arguments, tell the scope that name, so that using it is reported.
            transaction: if argument == "read" {
                None
            } else {
                self.scope.transaction.clone()
            },
        };

        // `later` yields the variables of this effect and of those after it. `is_known` accepts the handler's
        // parameters, and the results of earlier effects.
        let mut later = self.later.iter().flat_map(|effect| bindings(&effect.parameter.pat));
        let is_known = |name: &str| scope.message.iter().any(|known| known == name);
        let is_awaited = matches!(expression, Expr::Await(_) | Expr::Try(_));

        let fault = if let Some(name) = later.find(|name| is_used(&name.ident) && !is_known(&name.ident.to_string())) {
            format!(
                "`{}` has no value yet, because effects run in the order of their parameters; use only earlier ones",
                name.ident
            )
        } else if let Some(name) = self.mutable().find(is_used) {
            format!(
                "`{name}` is mutable, but a redelivery may skip the call, so the body cannot rely on what `{argument}` changes; take it by `&`, and return what the body needs"
            )
        } else if let Some((wrong, path)) = Names::collect(expression, &scope).worst() {
            // The expression uses the transaction, or a name that is not in scope.
            match (wrong, text(path)) {
                (Misuse::Transaction, _) => "an effect runs before the transaction begins, so that no connection waits for it; query the database in `read = \"unpaid(tx, order.id)\"`, and pass its `request` to `call`".to_owned(),
                (_, name) => format!("`{argument}` names `{name}`, which is not a parameter of the handler; {}", scope.hint(&name, "")),
            }
        } else if argument == "request" && is_awaited {
            "`request` is a plain value, and takes no `.await` or `?`; for a future, write `read` in its place, and return `Ok(Some(request))`".to_owned()
        } else if argument == "read" && is_awaited {
            "`read` takes no `.await` or `?`, because the attribute awaits it and records its error; leave it out"
                .to_owned()
        } else if is_awaited {
            format!(
                "`{argument}` takes no `.await` or `?`: the attribute awaits `call` and `find` under a time limit, and records their errors; leave it out"
            )
        } else if argument == "call" && is_known("key") {
            "in `call` and `find`, `key` is the effect's idempotency key, which hides the parameter `key`; rename the parameter".to_owned()
        } else if argument == "call" && given.contains(&"request") && !uses(expression, "request") {
            "`call` ignores `request`, so a repetition could send something else under the same key; pass it on, as in `call = \"stripe.charge(key, request)\"`".to_owned()
        } else {
            return None;
        };
        Some(fault)
    }

    /// Returns the names of the parameters that are `mut` or `&mut`.
    fn mutable(&self) -> impl Iterator<Item = Ident> {
        self.handler.parameters().flat_map(|input| match input {
            FnArg::Receiver(receiver) => {
                let is_mutable = mentions(receiver.to_token_stream(), &["mut".to_owned()]);
                if is_mutable {
                    vec![Ident::from(receiver.self_token)]
                } else {
                    Vec::new()
                }
            }
            FnArg::Typed(input) => {
                let is_mutable = matches!(&*input.ty, Type::Reference(reference) if reference.mutability.is_some());
                let names = bindings(&input.pat).into_iter();
                names
                    .filter(|name| is_mutable || name.mutability.is_some())
                    .map(|name| name.ident.clone())
                    .collect()
            }
        })
    }
}
