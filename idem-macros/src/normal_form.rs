//! Computes a handler's *normal form*: a description that harmless edits, such as renaming a parameter, do not change.
//!
//! Users' databases store this form, and startup compares it with the running program's. So **it must never change** for
//! code that has not changed, whatever the version of idem, of `syn` or of rustc. `normal_form/tests.rs` has golden values.
//! A change to it needs a new `VERSION` in the runtime's `features/declarations/table.rs`.

mod scope;
mod tokens;

use proc_macro2::TokenStream;
use quote::ToTokens as _;
use syn::ext::IdentExt as _;
use syn::{Expr, ExprMethodCall, FnArg, UnOp};

use crate::args::Args;
use crate::handler::{Effect, Handler};
use crate::normal_form::scope::{Value, Variables};
use crate::types::{generic_types, last_segment, vec_item};

/// Methods that give the same key as their receiver.
const CONVERSIONS: [&str; 9] = [
    "as_deref",
    "as_ref",
    "as_slice",
    "as_str",
    "borrow",
    "clone",
    "to_owned",
    "to_string",
    "to_vec",
];

/// Returns the handler's normal form, a description that harmless edits do not change, and that startup compares with
/// the previous deploy's. It consists of pairs of a name and a value. They cover the arguments that decide which
/// messages are duplicates, the message's type if the key shows it, and two hashes of the body: `body`, and `shape`,
/// which rustfmt's braces do not change either.
pub(crate) fn parts(handler: &Handler, args: &Args) -> Vec<(&'static str, String)> {
    let scope = Variables::new(handler, args.each.as_ref());
    let key = args.key.as_ref().map(|key| &key.expression);
    let expressions = [
        ("key", key),
        ("business_key", args.business_key.as_ref()),
        ("version", args.version.as_ref()),
        ("gapless", args.gapless.as_ref()),
        ("time", args.time.as_ref().map(|time| &time.expression)),
        ("fingerprint", args.fingerprint.as_ref()),
    ];
    let mut parts = Vec::new();
    for (name, expression) in expressions {
        if let Some(expression) = expression {
            parts.push((name, text(expression, &scope)));
        }
    }
    if args.has("from_plain") {
        parts.push(("from_plain", String::new()));
    }
    if let Some(message_type) = key.and_then(|key| message_type(key, &scope)) {
        parts.push(("message_type", message_type));
    }
    if let Some(payload_type) = generic_payload_type(handler) {
        parts.push(("payload_type", payload_type));
    }
    parts.push(("body", tokens::hash(code(handler))));
    parts.push(("shape", tokens::hash(tokens::unformatted(code(handler)))));
    parts
}

/// Returns the name of an effect's provider, such as `STRIPE`, without any methods that adjust its timeouts. The result
/// is empty if the provider is built in place, as in `Provider::once()`.
pub(crate) fn provider(effect: &Effect) -> String {
    let Some(mut via) = effect.args.via.as_ref().map(bare) else {
        return String::new();
    };
    while let Expr::MethodCall(call) = via {
        via = bare(&call.receiver);
    }
    let written = tokens::text(via.to_token_stream(), &|_| None);
    if written.contains("Provider::keyed(") || written.contains("Provider::once(") {
        return String::new();
    }
    let segments = written.split("::");
    let segments: Vec<&str> = segments
        .filter(|segment| !["", "crate", "self", "super"].contains(segment))
        .collect();
    segments.join("::")
}

/// Returns the name of the type from which the key reads its first field, such as `Order` for a `Json<Order>`.
fn message_type(key: &Expr, scope: &Variables<'_>) -> Option<String> {
    match bare(key) {
        Expr::Tuple(tuple) => tuple.elems.iter().find_map(|part| message_type(part, scope)),
        other => value(other, scope).message_type(),
    }
}

/// Returns the name of the type inside a `Json` parameter if that type has arguments, such as `Event` for a
/// `Json<Event<Order>>`. The message's type is then `Order`, although the key reads from the `Event`.
fn generic_payload_type(handler: &Handler) -> Option<String> {
    handler.parameters().find_map(|input| {
        let FnArg::Typed(parameter) = input else { return None };
        let json = last_segment(&parameter.ty).filter(|segment| segment.ident == "Json")?;
        let payload = generic_types(json).next()?;
        let payload = last_segment(vec_item(payload).unwrap_or(payload))?;
        let is_generic = generic_types(payload).next().is_some();
        if is_generic {
            Some(payload.ident.unraw().to_string())
        } else {
            None
        }
    })
}

/// Returns the body together with the `call` of each effect. Startup uses their hash to detect work that was moved to
/// another handler, and an effect may be all that was moved.
fn code(handler: &Handler) -> TokenStream {
    let mut code = handler.item.block.to_token_stream();
    for effect in &handler.effects {
        effect.args.call.to_tokens(&mut code);
    }
    code
}

fn text(expression: &Expr, scope: &Variables<'_>) -> String {
    value(expression, scope).text()
}

/// Resolves an expression to its normal form. Borrows and conversions are dropped, and each parameter's name is
/// replaced with the name of its type.
///
/// For example, with the parameter `order: &Order`, both `&order.id` and `order.id.clone()` become `Order.id`. Startup
/// compares this form with the previous deploy's, to detect a changed key.
fn value<'h>(expression: &Expr, scope: &Variables<'h>) -> Value<'h> {
    let list = |expressions: &mut dyn Iterator<Item = &Expr>| {
        let texts: Vec<String> = expressions.map(|expression| text(expression, scope)).collect();
        texts.join(", ")
    };
    match bare(expression) {
        Expr::Reference(reference) => value(&reference.expr, scope),
        Expr::Unary(unary) if matches!(unary.op, UnOp::Deref(_)) => value(&unary.expr, scope),
        Expr::Field(field) => value(&field.base, scope).field(&field.member),
        Expr::Tuple(tuple) => Value::Text(format!("({})", list(&mut tuple.elems.iter()))),
        Expr::MethodCall(call) if is_conversion(call) => value(&call.receiver, scope),
        Expr::MethodCall(call) => Value::Text(format!(
            "{}.{}({})",
            text(&call.receiver, scope),
            call.method.unraw(),
            list(&mut call.args.iter())
        )),
        Expr::Call(call) => Value::Text(format!("{}({})", text(&call.func, scope), list(&mut call.args.iter()))),
        other => {
            // If the expression is just a variable, return its `Value` with its type, so that a field access on it can
            // be resolved. Otherwise resolve the variables inside its text.
            let written = tokens::text(other.to_token_stream(), &|_| None);
            let resolve = |name: &str| scope.get(name).map(|bound| bound.text());
            scope
                .get(&written)
                .unwrap_or_else(|| Value::Text(tokens::text(other.to_token_stream(), &resolve)))
        }
    }
}

fn is_conversion(call: &ExprMethodCall) -> bool {
    call.args.is_empty() && CONVERSIONS.iter().any(|name| call.method == name)
}

/// The expression without its parentheses, and without the invisible group that a macro adds.
fn bare(expression: &Expr) -> &Expr {
    match expression {
        Expr::Paren(paren) => bare(&paren.expr),
        Expr::Group(group) => bare(&group.expr),
        _ => expression,
    }
}

#[cfg(test)]
mod tests;
