//! Finds where a piece of code mentions a variable. It reads tokens, so it also sees into the arguments of macros.

use proc_macro2::{Delimiter, Ident, TokenStream, TokenTree};
use quote::ToTokens;

/// Well-known methods that only borrow their receiver.
const READERS: [&str; 7] = [
    "clone",
    "to_string",
    "to_owned",
    "as_str",
    "as_bytes",
    "as_ref",
    "as_deref",
];

/// How code mentions a variable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mention {
    /// It borrows the whole variable or calls a method on it, as in `&event` or `event.id()`.
    Whole,
    /// It calls one of [`READERS`] on a field, as in `event.id.clone()`.
    ReadField,
    /// It uses a field in another way, as in `event.id`.
    Field,
    /// Anything else. The name may not even refer to the variable, as in `Order { event: 1 }`.
    Other,
}

/// Returns each mention of the name in the code, including those in format strings.
pub(super) fn mentions(code: impl ToTokens, name: &Ident) -> Vec<Mention> {
    let mut found = Vec::new();
    collect(code.into_token_stream(), name, &mut found);
    found
}

pub(super) fn is_mentioned(code: impl ToTokens, name: &Ident) -> bool {
    !mentions(code, name).is_empty()
}

fn collect(tokens: TokenStream, name: &Ident, found: &mut Vec<Mention>) {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    for (index, token) in tokens.iter().enumerate() {
        match token {
            TokenTree::Group(group) => collect(group.stream(), name, found),
            TokenTree::Literal(literal) if literal.to_string().contains(&format!("{{{name}")) => {
                found.push(Mention::Other);
            }
            TokenTree::Ident(ident) if ident == name => found.extend(mention(&tokens[..index], &tokens[index + 1..])),
            _ => {}
        }
    }
}

/// Classifies a name by the tokens around it. Returns `None` if it is the name of a field or a method.
fn mention(before: &[TokenTree], after: &[TokenTree]) -> Option<Mention> {
    let is_range = matches!(before, [.., first, second] if is_mark(first, '.') && is_mark(second, '.'));
    if before.last().is_some_and(|token| is_mark(token, '.')) && !is_range {
        return None;
    }
    Some(match after {
        [dot, TokenTree::Ident(_), next, ..] if is_mark(dot, '.') && is_call(next) => Mention::Whole,
        [dot, TokenTree::Ident(_) | TokenTree::Literal(_), rest @ ..] if is_mark(dot, '.') => field_mention(rest),
        _ if before.last().is_some_and(|token| is_mark(token, '&')) => Mention::Whole,
        // tracing's macros borrow the variable in `?event` and `%event`.
        _ if before
            .last()
            .is_some_and(|token| is_mark(token, '?') || is_mark(token, '%')) =>
        {
            Mention::Whole
        }
        _ => Mention::Other,
    })
}

/// Classifies the mention of a field by the tokens after it.
fn field_mention(after: &[TokenTree]) -> Mention {
    match after {
        [dot, TokenTree::Ident(method), next, ..] if is_mark(dot, '.') && is_call(next) => {
            if READERS.iter().any(|reader| method == reader) {
                Mention::ReadField
            } else {
                Mention::Field
            }
        }
        [dot, TokenTree::Ident(_), rest @ ..] if is_mark(dot, '.') => field_mention(rest),
        _ => Mention::Field,
    }
}

/// Whether the token after a name makes that name a method: an argument list, or the start of `::<T>`.
fn is_call(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Parenthesis) || is_mark(token, ':')
}

pub(super) fn is_mark(token: &TokenTree, mark: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == mark)
}
