//! Fits the `skip(..)` of tracing's `#[instrument]` to the signature that callers see.

use proc_macro2::{Group, Ident, TokenStream, TokenTree};
use quote::quote;
use syn::parse::Parser as _;
use syn::punctuated::Punctuated;
use syn::{Attribute, Meta, Token, parse_quote};

/// If the attribute is `#[instrument]`, makes it skip the `source` that replaces the transaction, which has no `Debug`.
/// It no longer skips the `removed` parameters, because it refuses a name that the signature lacks.
pub(super) fn fit(attribute: &mut Attribute, source: Option<&Ident>, removed: &[&Ident]) {
    let path = attribute.path().clone();
    let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
    if names != ["instrument"] && names != ["tracing", "instrument"] {
        return;
    }
    let added = source.as_slice();
    let Meta::List(list) = &mut attribute.meta else {
        attribute.meta = parse_quote!(#path(skip(#(#added)*)));
        return;
    };

    let mut tokens: Vec<TokenTree> = list.tokens.clone().into_iter().collect();
    if tokens.iter().any(|token| is_word(token, "skip_all")) {
        return;
    }
    let position = tokens.iter().position(|token| is_word(token, "skip"));
    let Some(TokenTree::Group(skipped)) = position.and_then(|position| tokens.get_mut(position + 1)) else {
        list.tokens = quote!(skip(#(#added)*), #(#tokens)*);
        return;
    };
    let Ok(written) = Punctuated::<TokenTree, Token![,]>::parse_terminated.parse2(skipped.stream()) else {
        return;
    };

    let is_replaced = |token: &TokenTree| {
        let mut names = removed.iter().copied().chain(source);
        names.any(|name| is_word(token, &name.to_string()))
    };
    let kept = written.iter().filter(|token| !is_replaced(token));
    *skipped = Group::new(skipped.delimiter(), quote!(#(#added,)* #(#kept),*));
    list.tokens = TokenStream::from_iter(tokens);
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident == word)
}
