//! Prints the code that makes rustc check a consumer's name which is given as a constant.

use proc_macro2::TokenStream;
use quote::{quote, quote_spanned};
use syn::spanned::Spanned as _;

use crate::args::{Args, Consumer};
use crate::render::runtime_path::{RuntimePath, own};

/// Generates the constant by which the rest of the expansion names the consumer, and the assertion that it is valid. A
/// wrong path or type is then reported once. Returns `None` for a name in quotes, which the macro has checked.
pub(super) fn constant(args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    let consumer @ Consumer::Bare(constant) = args.consumer.as_ref()? else {
        return None;
    };
    let private = runtime.path();
    let fault = own("fault");
    let refuse = quote_spanned!(constant.span()=> ::core::panic!("{}", #fault));
    Some(quote! {
        const #consumer: &::core::primitive::str = #constant;
        const _: () = if let #private::Some(#fault) = #private::consumer_fault(#consumer) {
            #refuse
        };
    })
}
