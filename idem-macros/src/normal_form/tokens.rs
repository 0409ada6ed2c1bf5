//! Prints and hashes tokens without regard to their layout. `TokenStream`'s own text differs between versions of rustc.

use proc_macro2::{Delimiter, Group, TokenStream, TokenTree};
use syn::ext::IdentExt as _;

/// A function that returns the replacement for a name, or `None` to print the name unchanged.
pub(super) type Resolve<'r> = &'r dyn Fn(&str) -> Option<String>;

/// Prints the tokens with a space only between two words. Trailing commas are dropped, because rustfmt adds and removes
/// them.
pub(super) fn text(tokens: TokenStream, resolve: Resolve<'_>) -> String {
    let mut text = String::new();
    write(tokens, resolve, &mut text);
    text
}

/// The 64-bit FNV-1a hash of the tokens' [`text`], in hexadecimal.
pub(super) fn hash(tokens: TokenStream) -> String {
    let mut hash: u64 = 0xcbf2_9ce4_8422_2325;
    for byte in text(tokens, &|_| None).bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
    format!("{hash:016x}")
}

/// Removes what rustfmt adds and removes as lines grow and shrink: the braces around the body of a closure or a match
/// arm, all commas, and a semicolon at the end of a block.
pub(super) fn unformatted(tokens: TokenStream) -> TokenStream {
    let mut kept: Vec<TokenTree> = Vec::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => {
                let inner = unformatted(group.stream());
                let begins_body = match &kept[..] {
                    [.., first, second] if is_punct(first, '=') && is_punct(second, '>') => true,
                    [.., last] => is_punct(last, '|'),
                    [] => false,
                };
                if begins_body && group.delimiter() == Delimiter::Brace {
                    kept.extend(inner);
                } else {
                    kept.push(Group::new(group.delimiter(), inner).into());
                }
            }
            token if is_punct(&token, ',') => {}
            token => kept.push(token),
        }
    }
    kept.pop_if(|last| is_punct(last, ';'));
    kept.into_iter().collect()
}

fn is_punct(token: &TokenTree, wanted: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == wanted)
}

/// Appends the tokens to `text` in a form that does not depend on their layout. `resolve` returns the replacement for a
/// variable's name, or `None` to keep the name.
fn write(tokens: TokenStream, resolve: Resolve<'_>, text: &mut String) {
    for token in tokens {
        match token {
            TokenTree::Group(group) => {
                let (open, close) = match group.delimiter() {
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::None => ("", ""),
                };
                text.push_str(open);
                write(group.stream(), resolve, text);

                // Drop a trailing comma, because rustfmt adds and removes those.
                if text.ends_with(',') {
                    text.pop();
                }
                text.push_str(close);
            }
            TokenTree::Ident(ident) => {
                let name = ident.unraw().to_string();
                // A name after `.` or `::` is not a variable. A name after the `..` of a range may be one.
                let is_member = text.ends_with('.') && !text.ends_with("..") || text.ends_with("::");
                let resolved = if is_member { None } else { resolve(&name) };
                write_word(&resolved.unwrap_or(name), text);
            }
            // A format string may name variables too, as in `"order-{id}"`.
            TokenTree::Literal(literal) => write_word(&resolve_captures(&literal.to_string(), resolve), text),
            TokenTree::Punct(punct) => text.push(punct.as_char()),
        }
    }
}

fn write_word(word: &str, text: &mut String) {
    if text.ends_with(|last: char| last.is_alphanumeric() || last == '_') {
        text.push(' ');
    }
    text.push_str(word);
}

/// Resolves the names that a format string captures, as in `"order-{id}"`.
fn resolve_captures(literal: &str, resolve: Resolve<'_>) -> String {
    let resolve_start = |piece: &str| {
        let (name, rest) = piece.split_at(piece.find(['}', ':'])?);
        Some(resolve(name)? + rest)
    };
    let pieces = literal.split('{');
    let pieces: Vec<String> = pieces
        .map(|piece| resolve_start(piece).unwrap_or_else(|| piece.to_owned()))
        .collect();
    pieces.join("{")
}
