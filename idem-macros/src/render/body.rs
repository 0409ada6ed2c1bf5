//! Prints the handler's body, so that rustc reports its type errors where the user expects them.

use proc_macro2::{Delimiter, Group, Ident, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Block, Stmt, Type};

use crate::render::runtime_path::{RuntimePath, own, own_at};
use crate::types;

/// Generates the body in its own braces, with `first` before the user's statements.
///
/// The body starts with an unreachable `exit`, a `return` or a `break`, which tells the type checker the result type. An
/// async closure could declare that type in its signature, but rustc would then report a wrong `Ok(..)` as a mismatch of
/// two async blocks. The type comes from the variable that [`result_hint`] declares.
pub(super) fn braces(first: &TokenStream, block: &Block, exit: &TokenStream) -> Group {
    let returns = own("returns");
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
                #exit #returns();
            }
            #first
            #(#statements)*
        },
    );
    body.set_span(block.brace_token.span.join());
    body
}

/// Generates a variable that holds a function which returns the handler's result type. It has to be declared outside the
/// body's braces, where a `use` or a local struct cannot give another meaning to a name in that type.
pub(super) fn result_hint(result: &Type, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let returns = own("returns");
    quote!(let #returns = #private::returns::<#result>;)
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

/// Generates the variable that rustc names, at the handler's error type, if that type keeps the handler from being spawned.
pub(super) fn spawn_hint(result: &Type, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let failed = own("failed");
    let hint = own_at("spawn_hint", types::error_of_result(result).unwrap_or(result).span());
    quote!(let #hint = #private::spawn_hint(#failed);)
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
pub(super) fn into_result(value: &Ident, result: &Type, runtime: &RuntimePath) -> TokenStream {
    if types::error_of_result(result).is_some() {
        return value.to_token_stream();
    }
    let span = result.span();
    let private = runtime.at(result.span());
    quote_spanned!(span=> #private::HandlerResult::into_result(#value))
}

/// Like [`into_result`], but borrows the variable.
pub(super) fn as_result(value: &Ident, result: &Type, runtime: &RuntimePath) -> TokenStream {
    if types::error_of_result(result).is_some() {
        return quote!(&#value);
    }
    let span = result.span();
    let private = runtime.at(result.span());
    quote_spanned!(span=> <#result as #private::HandlerResult>::as_result(&#value))
}
