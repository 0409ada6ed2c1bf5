//! Prints the code that makes rustc refuse a pool in the handler's state, and a consumed parameter.

use proc_macro2::{Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::Block;
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::check::state::{Suspect, consumed, suspects};
use crate::handler::{Effect, Handler};
use crate::render::probes::refusal;
use crate::render::runtime_path::RuntimePath;

/// Generates a block that makes rustc refuse each pool that the body reaches through a parameter.
///
/// The block never runs. It ends in `return`, so that its raw pointers do not keep the parameters in the handler's
/// future.
pub(super) fn refusals(handler: &Handler, args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    // Add nothing if the user allowed pools, or after an error, which `args.key` being `None` indicates. That error
    // might be about the same pool.
    if args.has("allow_pool") || args.key.is_none() {
        return None;
    }
    let private = runtime.path();
    let suspects = suspects(handler);
    if suspects.is_empty() {
        return None;
    }

    let refuse = |class, span: &Span| refusal("refuse_pool", &class, *span, runtime);
    let probes = suspects.iter().map(|suspect| match suspect {
        Suspect::Evident(span) => refuse(quote!(#private::pools::Evident), span),
        Suspect::Place(place, span) => refuse(quote!(#private::pools::probe(&raw const #place).classify()), span),
        // A getter may consume its receiver, so give it a branch of its own.
        Suspect::Getter(call, span) => {
            let probe = refuse(quote!(#private::pools::returned(#call).classify()), span);
            quote!(if false { #probe return #private::returns(); })
        }
    });
    Some(quote!(if false { #(#probes)* return #private::returns(); }))
}

/// Generates a block that fails to compile if `code`, which may run again, consumes a parameter or the result of one of
/// `effects`. rustc's own error would speak of a loop or a closure that the user cannot see.
pub(super) fn reusable(
    handler: &Handler,
    effects: &[Effect],
    code: &Block,
    runtime: &RuntimePath,
) -> Option<TokenStream> {
    let private = runtime.path();
    let places = consumed(handler, effects, code);
    if places.is_empty() {
        return None;
    }

    let probes = places.iter().map(|place| {
        let span = place.span();
        let private = runtime.at(place.span());
        quote_spanned!(span=> #private::reusable(&raw const #place);)
    });
    Some(quote!(if false { #(#probes)* return #private::returns(); }))
}
