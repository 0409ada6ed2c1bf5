//! Prints the code that makes rustc show a warning.

use proc_macro2::{Ident, TokenStream};
use quote::quote;
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::check::batch::Batch;
use crate::check::warnings::Warning;
use crate::check::warnings::fallbacks::{self, Constant, Fallback};
use crate::render::message;
use crate::render::runtime_path::RuntimePath;
use crate::types::bindings;

/// Generates a deprecated function with the warning's text, and names it at the warning's span. A macro has no other
/// way to warn.
pub(super) fn deprecated_use(warning: &Warning) -> TokenStream {
    let text = &warning.text;
    let name = Ident::new(warning.name, warning.span);
    quote! {{
        #[deprecated(note = #text)]
        const fn #name() {}
        #name();
    }}
}

/// Generates code that makes rustc warn of each key that falls back to a constant which is not empty.
pub(super) fn fallbacks(args: &Args, batch: Option<&Batch>, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let mut probes = TokenStream::new();
    for Fallback { expression, constant } in fallbacks::find(args) {
        let warning = Ident::new("fallback_merges_messages", expression.span());
        if constant == Constant::NotEmpty {
            probes.extend(quote!(#private::fallbacks::Constant.#warning();));
            continue;
        }
        let key = message::borrow(&expression);
        let mut probe = quote!(#private::fallbacks::probe(#key).#warning(););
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
