//! Prints the handler's body, so that rustc reports its type errors where the user expects them.

use proc_macro2::{Delimiter, Group, Ident, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Block, Stmt, Type};

use crate::render::runtime_path::RuntimePath;
use crate::types;

/// Generates the body as an async block, with `first` before the user's statements.
///
/// The block starts with an unreachable `return`, which tells the type checker its result type. An async closure could
/// declare that type in its signature, but rustc would then report a wrong `Ok(..)` as a mismatch of two async blocks.
/// If `runs_again` is set, the block borrows the parameters instead of moving them.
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
    // Insert our statements after the user's leading items, or clippy would warn of items after statements.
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
        // Leave out `move`, so that the body only borrows the parameters and can run again. Give `async` the span of
        // the body's opening brace, so that rustc points there if the body moves a value that the next run needs.
        let start = block.brace_token.span.open();
        return quote_spanned!(start=> async #body);
    }
    quote!(async move #body)
}

/// Generates a call of a runtime function that is generic over the handler's error type, such as `failed::<E>()`.
/// `others` holds further generic arguments. The call has the span of `E`, so rustc shows an unmet bound there.
pub(super) fn about_error(function: &str, others: &TokenStream, result: &Type, runtime: &RuntimePath) -> TokenStream {
    let error = types::error_of_result(result).map_or_else(
        || {
            let span = result.span();
            let private = runtime.at(result.span());
            quote_spanned!(span=> #private::ErrorOf<#result>)
        },
        ToTokens::to_token_stream,
    );
    let span = error.span();
    let private = runtime.at(error.span());
    let function = Ident::new(function, span);
    quote_spanned!(span=> #private::#function::<#error #others>())
}

/// Returns the name of the runtime function that classifies the handler's error. An error type that borrows gets
/// `opaque`, which does not inspect it: `probe` would take `Box<dyn Error + 'a>` for its `'static` form, and fail to
/// compile.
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

/// Generates the `T` of the handler's `Result<T, E>`. For an alias, it generates a type that resolves to `T`.
pub(super) fn value_type(result: &Type, runtime: &RuntimePath) -> TokenStream {
    let mut named = result.clone();
    if let Some(value) = types::value_of_result(&mut named) {
        return value.to_token_stream();
    }
    let span = result.span();
    let private = runtime.at(result.span());
    quote_spanned!(span=> #private::ValueOf<#result>)
}

/// Generates the variable `value` as a plain `Result`. If the return type is an alias, a trait converts it.
pub(super) fn as_result(value: &Ident, result: &Type, runtime: &RuntimePath) -> TokenStream {
    if types::error_of_result(result).is_some() {
        return value.to_token_stream();
    }
    let span = result.span();
    let private = runtime.at(result.span());
    quote_spanned!(span=> #private::HandlerResult::into_result(#value))
}
