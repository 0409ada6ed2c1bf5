//! Keeps tracing's `#[instrument]` from recording the parameter that replaces the transaction, which has no `Debug`.

use proc_macro2::{Group, Ident, TokenStream, TokenTree};
use quote::quote;
use syn::{Attribute, Meta, parse_quote};

/// If the attribute is `#[instrument]`, adds this parameter to those that it skips.
pub(super) fn skip(attribute: &mut Attribute, parameter: &Ident) {
    let path = attribute.path().clone();
    let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
    if names != ["instrument"] && names != ["tracing", "instrument"] {
        return;
    }
    let Meta::List(list) = &mut attribute.meta else {
        attribute.meta = parse_quote!(#path(skip(#parameter)));
        return;
    };

    let mut tokens: Vec<TokenTree> = list.tokens.clone().into_iter().collect();
    if tokens.iter().any(|token| is_word(token, "skip_all")) {
        return;
    }
    let position = tokens.iter().position(|token| is_word(token, "skip"));
    let Some(TokenTree::Group(skipped)) = position.and_then(|position| tokens.get_mut(position + 1)) else {
        list.tokens = quote!(skip(#parameter), #(#tokens)*);
        return;
    };
    let others = skipped.stream();
    if !others
        .clone()
        .into_iter()
        .any(|token| is_word(&token, &parameter.to_string()))
    {
        *skipped = Group::new(skipped.delimiter(), quote!(#parameter, #others));
        list.tokens = TokenStream::from_iter(tokens);
    }
}

fn is_word(token: &TokenTree, word: &str) -> bool {
    matches!(token, TokenTree::Ident(ident) if ident == word)
}
