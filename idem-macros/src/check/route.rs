//! Explains the mistake if an `#[idempotent]` function is passed to axum as if it were an ordinary HTTP handler.
//!
//! The error for `post(handler)` comes from axum, so we cannot change it. It suggests `#[debug_handler]`, so this
//! check gives our advice when it finds that attribute.

use syn::Attribute;

use crate::args::Args;
use crate::errors::Errors;
use crate::handler::Handler;

pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    // Allow `#[debug_handler]` on a handler with `pool`. Its callers pass no transaction, so axum can call it directly.
    if args.has("pool") {
        return;
    }
    if let Some(attribute) = handler.item.attrs.iter().find(|attribute| is_debug_handler(attribute)) {
        let name = &handler.item.sig.ident;
        let text = format!(
            "axum cannot call `{name}`, because it has no transaction to pass; remove this attribute, and write `post(endpoint(&pool, {name}))` for requests, or `.on(\"TYPE\", {name})` for messages and webhooks"
        );
        errors.at(attribute, text);
    }
}

/// Whether this is axum's `#[debug_handler]`, and not another crate's attribute with that name.
pub(crate) fn is_debug_handler(attribute: &Attribute) -> bool {
    let path = attribute.path().segments.iter();
    let names: Vec<String> = path.map(|segment| segment.ident.to_string()).collect();
    match &names[..] {
        [name] => name == "debug_handler",
        [root, name] => (root == "axum" || root == "axum_macros") && name == "debug_handler",
        _ => false,
    }
}
