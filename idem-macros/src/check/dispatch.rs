//! Refuses one attribute in front of several handlers. They would share its claims, so each message would only reach the
//! first of them.
//!
//! `repo.save(tx, order)` has the same shape as `handler.handle(tx, event)`, so this goes by the name of the trait.

use proc_macro2::Span;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Expr, FnArg, Generics, Ident, Item, Token, Type, TypeParamBound, WherePredicate};

use crate::args::Args;
use crate::check::aliases::only_name;
use crate::check::fallbacks::unwrapped;
use crate::check::mentions::{is_mentioned, mentions};
use crate::check::templates::{consequence_of_new_key, key_with};
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::{bare, generic_types, is_handler_trait, last_segment, referent, text};

mod own_trait;

/// A parameter with one of these words in its name probably holds the handler's name.
const OF_HANDLERS: [&str; 5] = ["consumer", "handler", "listener", "name", "subscriber"];

/// A parameter with only these words in its name is the same for all handlers of a message.
const OF_MESSAGES: [&str; 10] = [
    "event",
    "id",
    "message",
    "offset",
    "partition",
    "sequence",
    "source",
    "stream",
    "tenant",
    "topic",
];

pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    if args.has("allow_shared_consumer") {
        return;
    }
    let Some(call) = only_use_of_transaction(handler) else {
        return;
    };
    let type_name = type_name(&call.callee, handler);
    if args
        .keys()
        .all(|(_, key)| may_name_callee(key, &call, &type_name, handler))
    {
        return;
    }

    let callee = &call.callee;
    let is_one_of_several = if callee == "self" || callee == "Self" {
        own_trait::requires(&call.method, args, handler)
    } else {
        let generics = &handler.item.sig.generics;
        parameter_type(callee, handler).map_or_else(
            || is_handler_parameter(&callee.to_string(), generics),
            |ty| is_handler_type(ty, generics),
        )
    };
    if !is_one_of_several {
        return;
    }

    let name = if callee.to_string().starts_with(char::is_uppercase) {
        format!("{callee}::NAME")
    } else {
        format!("{callee}.name()")
    };
    let keys = key_with(&name, args);
    let consequence = consequence_of_new_key(args);
    errors.at(callee, format!(
        "all handlers that `{callee}` stands for share this consumer, so only the first one gets each message, and the others skip it as a duplicate; give each a name that never changes, write `{keys}`, and mind that {consequence}; if each message only goes to one handler, or the key already names it, add `allow_shared_consumer`, which keeps the claims"
    ));
}

/// A call such as `handler.handle(tx, event)` or `H::handle(tx, event)`.
struct Call {
    /// The variable or the type on which the method is called.
    callee: Ident,
    method: Ident,
    arguments: Punctuated<Expr, Token![,]>,
}

/// Returns the call that gets the transaction, if the body does nothing else with that.
fn only_use_of_transaction(handler: &Handler) -> Option<Call> {
    let transaction = only_name(&handler.transaction.as_ref()?.pattern)?;
    let body = &handler.item.block;
    if mentions(body, transaction).len() != 1 {
        return None;
    }
    let mut finder = CallFinder {
        transaction,
        found: None,
    };
    finder.visit_block(body);
    finder.found
}

/// Whether the key may tell the handlers apart. Beside the callee and its type, a further parameter may hold its name, as
/// in `(name, event.id)`.
fn may_name_callee(key: &Expr, call: &Call, type_name: &Ident, handler: &Handler) -> bool {
    let mut used: Vec<Ident> = handler.names().map(|(_, name)| name).collect();
    used.retain(|name| is_mentioned(key, name));
    let has_further_name = used.len() > 1 && used.iter().any(|name| may_hold_name(name, call));
    is_mentioned(key, &call.callee) || is_mentioned(key, type_name) || has_further_name
}

fn may_hold_name(parameter: &Ident, call: &Call) -> bool {
    let name = parameter.to_string();
    let is_of_handler = name.split('_').any(|word| OF_HANDLERS.contains(&word));
    let is_of_message = name.split('_').all(|word| OF_MESSAGES.contains(&word));
    is_of_handler || !is_of_message && !is_mentioned(&call.arguments, parameter)
}

/// Returns `Self` for `self`, the `H` of `handler: &H`, and otherwise the callee itself.
fn type_name(callee: &Ident, handler: &Handler) -> Ident {
    if callee == "self" {
        return Ident::new("Self", Span::call_site());
    }
    let ty = parameter_type(callee, handler).and_then(last_segment);
    ty.map_or(callee, |segment| &segment.ident).clone()
}

/// Returns the type of the parameter with this name, behind references and pointers.
fn parameter_type<'h>(name: &Ident, handler: &'h Handler) -> Option<&'h Type> {
    handler.parameters().find_map(|input| match input {
        FnArg::Typed(input) if only_name(&input.pat) == Some(name) => Some(pointee(&input.ty)),
        _ => None,
    })
}

fn pointee(ty: &Type) -> &Type {
    let ty = referent(ty);
    let pointer = last_segment(ty).filter(|segment| ["Arc", "Box", "Rc"].iter().any(|name| segment.ident == name));
    let inner = pointer.and_then(|segment| generic_types(segment).next());
    inner.map_or(ty, pointee)
}

fn is_handler_type(ty: &Type, generics: &Generics) -> bool {
    match bare(ty) {
        Type::ImplTrait(ty) => ty.bounds.iter().any(is_handler_bound),
        Type::TraitObject(ty) => ty.bounds.iter().any(is_handler_bound),
        other => is_handler_parameter(&text(other), generics),
    }
}

/// Whether the function has a type parameter of this name, with a bound such as `EventHandler`.
fn is_handler_parameter(name: &str, generics: &Generics) -> bool {
    let mut bounds = Vec::new();
    for parameter in generics.type_params().filter(|parameter| parameter.ident == name) {
        bounds.extend(&parameter.bounds);
    }
    for predicate in generics.where_clause.iter().flat_map(|clause| &clause.predicates) {
        if let WherePredicate::Type(predicate) = predicate
            && text(&predicate.bounded_ty) == name
        {
            bounds.extend(&predicate.bounds);
        }
    }
    bounds.into_iter().any(is_handler_bound)
}

fn is_handler_bound(bound: &TypeParamBound) -> bool {
    let TypeParamBound::Trait(bound) = bound else {
        return false;
    };
    bound
        .path
        .segments
        .last()
        .is_some_and(|last| is_handler_trait(&last.ident))
}

/// A visitor that finds the innermost call on a variable or a type whose arguments mention the transaction.
struct CallFinder<'a> {
    transaction: &'a Ident,
    found: Option<Call>,
}

impl Visit<'_> for CallFinder<'_> {
    fn visit_expr(&mut self, expression: &Expr) {
        let arguments = match expression {
            Expr::MethodCall(call) => Some(&call.args),
            Expr::Call(call) => Some(&call.args),
            _ => None,
        };
        if arguments.is_some_and(|arguments| is_mentioned(arguments, self.transaction)) {
            self.found = as_call(expression);
        }
        visit::visit_expr(self, expression);
    }

    /// Skips nested items, which cannot see the transaction.
    fn visit_item(&mut self, _: &Item) {}
}

fn as_call(expression: &Expr) -> Option<Call> {
    match expression {
        Expr::MethodCall(call) if let Expr::Path(receiver) = unwrapped(&call.receiver) => Some(Call {
            callee: receiver.path.get_ident()?.clone(),
            method: call.method.clone(),
            arguments: call.args.clone(),
        }),
        Expr::Call(call) if let Expr::Path(function) = &*call.func => {
            let [owner, method] = Vec::from_iter(&function.path.segments)[..] else {
                return None;
            };
            Some(Call {
                callee: owner.ident.clone(),
                method: method.ident.clone(),
                arguments: call.args.clone(),
            })
        }
        _ => None,
    }
}
