//! Prints the code that makes rustc warn about a pool in the handler's state, and refuse a consumed parameter.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::Block;
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::check::state::{Suspect, consumed, suspects};
use crate::handler::{Effect, Handler};
use crate::render::runtime_path::RuntimePath;

/// Generates a block that makes rustc warn about each pool that the body reaches through a parameter.
///
/// The block never runs. It ends in `return`, so that its raw pointers do not keep the parameters in the handler's
/// future.
pub(super) fn warnings(handler: &Handler, args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    // Add no warning if the user allowed pools, or after an error, which `args.key` being `None` indicates. That error
    // might be about the same pool.
    if args.has("allow_pool") || args.key.is_none() {
        return None;
    }
    let private = runtime.path();
    let suspects = suspects(handler);
    if suspects.is_empty() {
        return None;
    }

    let used = |span: &Span| Ident::new("used", *span);
    let probes = suspects.iter().map(|suspect| match suspect {
        Suspect::Evident(span) => {
            let used = used(span);
            quote!(#private::pools::evident().#used();)
        }
        Suspect::Place(place, span) => {
            let used = used(span);
            quote!(#private::pools::probe(&raw const #place).#used();)
        }
        // A getter may consume its receiver, so give it a branch of its own.
        Suspect::Getter(call, span) => {
            let used = used(span);
            quote!(if false { #private::pools::returned(#call).#used(); return #private::returns(); })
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
