//! Runs the three steps of the attribute: parse, check, and print the expansion.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::spanned::Spanned as _;
use syn::{ItemFn, ReturnType, Type};

use crate::args;
use crate::check::{check, route};
use crate::errors::Errors;
use crate::handler::{self, Handler};
use crate::render;
use crate::types;

/// Expands `#[idempotent]`: parses the arguments and the function, checks them, and returns all errors followed by the
/// rewritten function. It takes `proc_macro2`'s tokens, so that unit tests can call it.
pub(crate) fn idempotent(args: TokenStream, item: &TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    let args_as_written = args.clone();
    let mut args = args::parse(args, &mut errors);
    let Some(function) = handler::parse(item, &mut errors) else {
        // The item cannot be rewritten, so print it after the errors.
        let item = if errors.is_empty() {
            with_syntax_error(item)
        } else {
            item.clone()
        };
        let errors = errors.into_compile_error();
        return quote!(#errors #item);
    };

    // If the transaction parameter has a `#[cfg]`, print the function twice, with and without that parameter. The
    // compiler keeps one, and calls this macro on it again.
    let root = args.root.as_ref().map_or_else(|| quote!(::idem), |root| quote!(#root));
    if let Some(both) = handler::by_cfg(&function, &quote!(#[#root::idempotent(#args_as_written)])) {
        return both;
    }

    let mut handler = Handler::new(function, &mut errors);
    let batch = check(&args, &handler, &mut errors);
    handler.refuse_static_transaction(&mut errors);

    let mut allow_unused = TokenStream::new();
    if !errors.is_empty() {
        // After an error, expand with only the arguments that shape the signature. A parameter that only `key` or
        // another dropped argument uses would then seem unused, so silence that warning.
        args = args.keep_signature_only();
        allow_unused = quote!(#[allow(unused_variables)]);
        handler.stub_effects();
        handler
            .item
            .attrs
            .retain(|attribute| !route::is_debug_handler(attribute));
    }
    let errors = errors.into_compile_error();

    // If the function itself is valid, rewrite its signature even if the attribute's arguments are wrong. Its callers
    // then still compile, and the user sees no follow-up errors.
    let function = if handler.is_sound
        && let Some(transaction) = &handler.transaction
    {
        render::handler(&handler, transaction, &args, batch.as_ref())
    } else {
        repaired(handler)
    };
    quote!(#errors #allow_unused #function)
}

/// Reports an `#[effect]` on an item. On a handler's parameter it is never expanded, since [`idempotent`] removes it
/// first.
pub(crate) fn effect(item: &TokenStream) -> TokenStream {
    let mut errors = Errors::default();
    errors.at_attribute(item.span(), handler::misplaced::EFFECT);
    let errors = errors.into_compile_error();
    quote!(#errors #item)
}

/// Prints a function whose signature has a syntax error, as while someone is typing, so that only this error is shown.
///
/// A later rustc may accept a signature that syn cannot parse. The function must not then run without its claim, so its
/// body gets a constant that fails the build, but only once there is no other error.
fn with_syntax_error(item: &TokenStream) -> TokenStream {
    let mut head: Vec<TokenTree> = item.clone().into_iter().collect();
    let body = head.pop();
    quote! {
        #(#head)* {
            const {
                ::core::panic!("`#[idempotent]` cannot parse this signature; write it without new syntax, or upgrade idem")
            };
            #body
        }
    }
}

/// Prints a function that cannot be expanded, so that editors still see it. Adds a missing `async` or lifetime, so that
/// rustc does not repeat an error that the attribute has reported.
fn repaired(handler: Handler) -> TokenStream {
    let mut function = handler.item;
    let returns_future = matches!(&function.sig.output, ReturnType::Type(_, ty)
        if matches!(**ty, Type::ImplTrait(_)) || types::boxed_future(ty).is_some());
    if !returns_future {
        function.sig.asyncness.get_or_insert_with(Default::default);
    }
    handler::add_lifetime(&mut function.sig, types::is_transaction);
    if let Some(async_trait) = &handler.async_trait {
        let ItemFn { attrs, sig, block, .. } = function;
        let method = render::async_trait::method(async_trait, sig, &quote!(#block));
        return quote!(#(#attrs)* #method);
    }
    quote!(#function)
}

#[cfg(test)]
mod tests;
