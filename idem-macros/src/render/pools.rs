//! Prints the code that makes rustc warn about a pool in the handler's state, and refuse a consumed parameter.

use proc_macro2::{Ident, TokenStream};
use quote::{quote, quote_spanned};
use syn::Block;
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::check::state::{Suspect, consumed, suspects};
use crate::handler::{Effect, Handler};
use crate::render::runtime_path::RuntimePath;

/// The block never runs. It ends in `return`, so that its pointers do not keep the parameters in the handler's future.
pub(super) fn warnings(handler: &Handler, args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    // There is no key after an error, which may be about the same pool.
    if args.has("allow_pool") || args.key.is_none() {
        return None;
    }
    let private = runtime.path();
    let suspects = suspects(handler);
    let probes = suspects.iter().map(|suspect| {
        let (probe, span) = match suspect {
            Suspect::Evident(span) => (quote!(evident()), span),
            Suspect::Place(place, span) => (quote!(probe(&raw const #place)), span),
        };
        let used = Ident::new("used", *span);
        quote!(#private::pools::#probe.#used();)
    });
    (!suspects.is_empty()).then(|| quote!(if false { #(#probes)* return #private::returns(); }))
}

/// Like [`warnings`], for code that may run again, after these effects. rustc's own error would speak of a loop or a
/// closure that the user cannot see.
pub(super) fn reusable(
    handler: &Handler,
    effects: &[Effect],
    code: &Block,
    runtime: &RuntimePath,
) -> Option<TokenStream> {
    let (private, places) = (runtime.path(), consumed(handler, effects, code));
    let probes = places.iter().map(|place| {
        let (span, private) = (place.span(), runtime.at(place.span()));
        quote_spanned!(span=> #private::reusable(&raw const #place);)
    });
    (!places.is_empty()).then(|| quote!(if false { #(#probes)* return #private::returns(); }))
}
