//! Prints the code that makes rustc warn about a pool in the handler's state.

use proc_macro2::{Ident, TokenStream};
use quote::quote;

use crate::args::Args;
use crate::check::state::{Suspect, suspects};
use crate::handler::Handler;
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
