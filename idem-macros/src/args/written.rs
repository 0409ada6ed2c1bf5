//! Keeps an expression's text as the user wrote it, for error messages and for the registry of handlers.

use std::ops::Range;

use proc_macro2::{Delimiter, Group, Span, TokenStream, TokenTree};
use quote::ToTokens;
use syn::buffer::Cursor;
use syn::{Expr, LitStr};

/// An expression, with its text as the user wrote it.
pub(crate) struct ExprWithText {
    pub(crate) expression: Expr,
    pub(crate) text: String,
}

impl ExprWithText {
    pub(super) fn new(expression: Expr, quoted: Option<&LitStr>) -> Self {
        let text = text_of(expression.to_token_stream(), quoted);
        Self { expression, text }
    }
}

/// Returns the text of the `= value` between two cursors, or `yes` for an argument without a value.
pub(super) fn value(mut cursor: Cursor<'_>, end: Cursor<'_>) -> String {
    let mut tokens = Vec::new();
    while cursor < end
        && let Some((token, next)) = cursor.token_tree()
    {
        tokens.push(token);
        cursor = next;
    }
    if tokens.is_empty() {
        return "yes".to_owned();
    }
    let value: TokenStream = tokens.into_iter().skip(1).collect();
    let quoted = syn::parse2(value.clone()).ok();
    text_of(value, quoted.as_ref())
}

fn text_of(tokens: TokenStream, quoted: Option<&LitStr>) -> String {
    match quoted.map(LitStr::value) {
        Some(text) if text.contains('\n') => text.split_whitespace().collect::<Vec<_>>().join(" "),
        Some(text) => text.trim().to_owned(),
        None => {
            let mut printer = Printer::default();
            printer.print(tokens);
            printer.text
        }
    }
}

/// A line and a column.
type Place = (usize, usize);

/// Prints tokens with a single space wherever the source has whitespace.
#[derive(Default)]
struct Printer {
    text: String,
    /// Where the last token ended.
    end: Option<Place>,
}

impl Printer {
    fn print(&mut self, tokens: TokenStream) {
        for token in tokens {
            match token {
                TokenTree::Group(group) => self.print_group(&group),
                token => self.print_token(&token.to_string(), token.span()),
            }
        }
    }

    fn print_group(&mut self, group: &Group) {
        let (open, close) = match group.delimiter() {
            Delimiter::Parenthesis => ("(", ")"),
            Delimiter::Bracket => ("[", "]"),
            Delimiter::Brace => ("{", "}"),
            // Print the contents of an invisible group without delimiters. rustc adds such a group around an expression
            // that the user's `macro_rules!` passes on.
            Delimiter::None => return self.print(group.stream()),
        };
        self.print_token(open, group.span_open());
        self.print(group.stream());
        self.print_token(close, group.span_close());
    }

    fn print_token(&mut self, token: &str, span: Span) {
        let extent = extent(span);
        let start = extent.as_ref().map(|extent| extent.start);
        let is_apart = start.is_none() || self.end != start;
        let is_tight = self.text.ends_with(['.', '(', '['])
            || self.text.ends_with("::")
            || [".", ",", ";", "?", ")", "]"].contains(&token);
        if is_apart && !is_tight && !self.text.is_empty() {
            self.text.push(' ');
        }
        self.text.push_str(token);
        self.end = extent.map(|extent| extent.end);
    }
}

/// Returns where a token starts and ends in the source. Returns `None` in unit tests, where tokens have no location.
fn extent(span: Span) -> Option<Range<Place>> {
    if !proc_macro::is_available() {
        return None;
    }
    let place = |span: proc_macro::Span| (span.line(), span.column());
    let span = span.unwrap();
    Some(place(span.start())..place(span.end()))
}
