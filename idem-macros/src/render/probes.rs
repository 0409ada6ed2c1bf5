//! Prints the code with which rustc reports what the macro cannot: a warning, or an error that depends on types.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::check::batch::Batch;
use crate::check::fallbacks;
use crate::check::isolation::LateLevel;
use crate::handler::{Handler, Transaction};
use crate::render::message;
use crate::render::runtime_path::RuntimePath;
use crate::types::{bindings, text};

/// Generates a deprecated function, and calls it at the statement's span. A macro has no other way to warn.
pub(super) fn warning(LateLevel { span, level }: LateLevel) -> TokenStream {
    let note = format!(
        "the claim is the transaction's first statement, so the database refuses to change the level here; remove this statement, and add `isolation = \"{level}\"` to `#[idempotent(..)]`"
    );
    let name = Ident::new("isolation_is_set_too_late", span);
    quote! {{
        #[deprecated(note = #note)]
        const fn #name() {}
        #name();
    }}
}

/// Generates statements that pass `class` to a runtime function. If its bound refuses that type, rustc shows the error at `span`.
pub(super) fn refusal(function: &str, class: &TokenStream, span: Span, runtime: &RuntimePath) -> TokenStream {
    let function = runtime.function_at(function, span);
    let name = Ident::new("__class", span);
    quote_spanned!(span=> let #name = #class; #function(#name);)
}

/// Generates code that fails to compile if a key falls back to a default which is not empty.
pub(super) fn fallbacks(args: &Args, batch: Option<&Batch>, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let mut probes = TokenStream::new();
    for expression in fallbacks::defaults(args) {
        let key = message::borrow(&expression);
        let class = quote!(#private::fallbacks::probe(#key).classify());
        let mut probe = refusal("refuse_constant", &class, expression.span(), runtime);
        if let Some(batch) = batch {
            let pattern = &batch.pattern;
            let messages = &batch.messages.ident;
            // Mention every variable of the pattern, since some may only serve other arguments.
            let names = bindings(pattern).into_iter().map(|binding| &binding.ident);
            probe = quote!(for #pattern in &#messages { #(let _ = &#names;)* #probe });
        }
        // The `return` keeps whatever the key moves available to the real code.
        probes.extend(quote!(if false { #probe return #private::returns(); }));
    }
    probes
}

/// Generates an import with which `tx.publish(..)` on a bare connection gets an error that says what to write.
pub(super) fn publish_hint(handler: &Handler, transaction: &Transaction, runtime: &RuntimePath) -> Option<TokenStream> {
    let call = format!("{}.publish(", transaction.name()?);
    let body = text(&handler.item.block).replace(char::is_whitespace, "");
    // The import would shadow a `publish(&self, ..)` of the user's own, so a body has to mention `Event` too.
    if !text(&transaction.ty).ends_with("Connection") || !body.contains(&call) || !body.contains("Event") {
        return None;
    }
    let private = runtime.path();
    Some(quote!(#[allow(unused_imports)] use #private::PublishHint as _;))
}
