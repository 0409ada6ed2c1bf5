//! Prints a method in the form that `#[async_trait]` gives to its declaration in the trait.

use proc_macro2::{Span, TokenStream};
use quote::{format_ident, quote, quote_spanned};
use syn::spanned::Spanned as _;
use syn::{FnArg, Pat, ReturnType, Signature, Type, parse_quote};

use crate::handler::AsyncTrait;
use crate::render::parameters::attributes_for_binding;

/// Generates the signature and the body of a method that returns the future of this `async fn` in a box.
pub(crate) fn method(async_trait: &AsyncTrait, mut signature: Signature, block: &TokenStream) -> TokenStream {
    let bounds = &async_trait.bounds;
    signature.asyncness = None;
    if let ReturnType::Type(_, output) = &mut signature.output {
        // If the trait declares another type, rustc shows that error on the user's.
        let span = Span::call_site().located_at(output.span());
        **output = Type::Verbatim(quote_spanned! {span=>
            ::core::pin::Pin<::std::boxed::Box<dyn ::core::future::Future<Output = #output> #(+ #bounds)*>>
        });
    }

    let inputs = signature.inputs.iter_mut().enumerate();
    let moves: TokenStream = inputs.map(|(index, input)| move_into_future(index, input)).collect();
    quote! {
        #signature {
            ::std::boxed::Box::pin(async move {
                #moves
                #block
            })
        }
    }
}

/// Generates the statements with which the future takes all of a parameter, and changes its pattern to fit them. An
/// `async move` block only takes what it uses, so a guard would otherwise be dropped before the delivery begins.
fn move_into_future(index: usize, input: &mut FnArg) -> TokenStream {
    let input = match input {
        FnArg::Receiver(receiver) => {
            let name = receiver.self_token;
            return quote!(let _ = &#name;);
        }
        FnArg::Typed(input) if matches!(*input.ty, Type::Reference(_)) => return TokenStream::new(),
        FnArg::Typed(input) => input,
    };

    let attrs = attributes_for_binding(&input.attrs);
    let pattern = input.pat.clone();
    if let Pat::Ident(binding) = &*pattern {
        // The parameter keeps its name, by which `#[instrument]` refers to it.
        let name = &binding.ident;
        *input.pat = parse_quote!(#name);
        return quote!(#attrs let #pattern = #name;);
    }
    let name = format_ident!("__arg{index}", span = Span::mixed_site());
    *input.pat = parse_quote!(#name);
    quote! {
        #attrs let mut #name = #name;
        #attrs let #pattern = #name;
    }
}
