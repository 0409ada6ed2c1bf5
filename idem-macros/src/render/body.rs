//! Prints the handler's body, so that rustc reports its type errors where the user expects them.

use proc_macro2::{Delimiter, Group, Ident, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Block, Stmt, Type};

use crate::render::runtime_path::RuntimePath;
use crate::types;

/// The body as an async block, which starts by telling the type checker what it returns. An async closure could do that
/// in its signature, but then rustc reports a wrong `Ok(..)` as a mismatch of two async blocks. A body that may run
/// again only borrows the parameters. `first` goes before the user's statements.
pub(super) fn body(
    first: &TokenStream,
    block: &Block,
    result: &Type,
    runs_again: bool,
    runtime: &RuntimePath,
) -> TokenStream {
    let private = runtime.path();
    let items = block
        .stmts
        .iter()
        .take_while(|statement| matches!(statement, Stmt::Item(_)))
        .count();
    // After the user's items, because clippy expects these first.
    let (items, statements) = block.stmts.split_at(items);
    let mut body = Group::new(
        Delimiter::Brace,
        quote! {
            #(#items)*
            if false {
                return #private::returns::<#result>();
            }
            #first
            #(#statements)*
        },
    );
    body.set_span(block.brace_token.span.join());
    if runs_again {
        // The type checker reports here what a second run would lack.
        let start = block.brace_token.span.open();
        return quote_spanned!(start=> async #body);
    }
    quote!(async move #body)
}

/// A call with the error type, such as `failed::<E>()`, spanned so that an unmet bound of `E` is shown on `E`.
pub(super) fn about_error(function: &str, others: &TokenStream, result: &Type, runtime: &RuntimePath) -> TokenStream {
    let error = types::error_of_result(result).map_or_else(
        || {
            let (span, private) = (result.span(), runtime.at(result.span()));
            quote_spanned!(span=> #private::ErrorOf<#result>)
        },
        ToTokens::to_token_stream,
    );
    let (span, private) = (error.span(), runtime.at(error.span()));
    let function = Ident::new(function, span);
    quote_spanned!(span=> #private::#function::<#error #others>())
}

/// The function that inspects the error type. A type that borrows is left alone: `Box<dyn Error + 'a>` would be taken
/// for its `'static` form, and fail to compile.
pub(super) fn probe(result: &Type) -> TokenStream {
    if error_borrows(result) {
        quote!(opaque)
    } else {
        quote!(probe)
    }
}

/// Whether the error type names a lifetime other than `'static`.
pub(super) fn error_borrows(result: &Type) -> bool {
    let error = types::error_of_result(result).unwrap_or(result);
    let text = error.to_token_stream().to_string();
    text.replace("'static", "").contains('\'')
}

/// The type of the handler's value.
pub(super) fn value_type(result: &Type, runtime: &RuntimePath) -> TokenStream {
    let mut named = result.clone();
    if let Some(value) = types::value_of_result(&mut named) {
        return value.to_token_stream();
    }
    let (span, private) = (result.span(), runtime.at(result.span()));
    quote_spanned!(span=> #private::ValueOf<#result>)
}

/// The value as a `Result`. The type checker is needed only if the type is an alias.
pub(super) fn as_result(value: &Ident, result: &Type, runtime: &RuntimePath) -> TokenStream {
    if types::error_of_result(result).is_some() {
        return value.to_token_stream();
    }
    let (span, private) = (result.span(), runtime.at(result.span()));
    quote_spanned!(span=> #private::HandlerResult::into_result(#value))
}
