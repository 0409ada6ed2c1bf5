//! Reads one argument's value, and recovers from a wrong one so that all errors are reported at once.

use std::fmt::Display;

use proc_macro2::TokenTree;
use quote::ToTokens;
use syn::ext::IdentExt;
use syn::parse::discouraged::Speculative;
use syn::parse::{Parse, ParseStream};
use syn::{Expr, ExprLit, Ident, Lit, LitInt, LitStr, Token};

use crate::args::template;
use crate::args::written::ExprWithText;
use crate::errors::Errors;

/// Reads the value of one argument, whose name was already parsed. Each method reports an invalid value to `errors`,
/// and then returns `None`.
pub(super) struct Reader<'a, 'p> {
    pub(super) name: &'a Ident,
    /// An example of the argument for error messages, such as `retries = 3`.
    pub(super) form: &'static str,
    pub(super) input: ParseStream<'p>,
    pub(super) errors: &'a mut Errors,
}

impl Reader<'_, '_> {
    /// Reads an argument that takes no value. `purpose` ends the sentence that says how to write it.
    pub(super) fn flag(&mut self, purpose: &str) {
        let name = self.name;
        if !self.is_at_end() {
            let text = format!("`{name}` takes no value; write `{name}` alone{purpose}, or leave it out");
            self.errors.at(name, text);
        }
    }

    /// Whether the argument ends here.
    pub(super) fn is_at_end(&self) -> bool {
        self.input.is_empty() || self.input.peek(Token![,])
    }

    pub(super) fn expression(&mut self) -> Option<Expr> {
        self.value("an expression", Expr::parse)
    }

    /// Reads an expression, and keeps its source text.
    pub(super) fn expression_with_text(&mut self) -> Option<ExprWithText> {
        let (expression, quoted) = self.quoted_or_bare("an expression", Expr::parse)?;
        Some(ExprWithText::new(expression, quoted.as_ref()))
    }

    /// Reads the value after `=`, which may be quoted or bare. `what` describes the expected value in an error message.
    pub(super) fn value<T>(&mut self, what: &str, parse: impl Fn(ParseStream<'_>) -> syn::Result<T>) -> Option<T> {
        self.quoted_or_bare(what, parse).map(|(value, _)| value)
    }

    /// Reads the `=` and the value after it, which may be in quotes (`key = "event.id"`) or bare (`key = event.id`).
    /// Returns the parsed value, and the string literal if it was quoted. Reports an invalid value and returns `None`;
    /// `what` describes the expected value in that error.
    fn quoted_or_bare<T>(
        &mut self,
        what: &str,
        parse: impl Fn(ParseStream<'_>) -> syn::Result<T>,
    ) -> Option<(T, Option<LitStr>)> {
        self.equals()?;

        // Treat a string literal as a quoted value, as in `key = "event.id"`, only if the argument ends after it. In
        // `"a".len()`, the literal is just the start of an unquoted expression.
        let ahead = self.input.fork();
        let string = ahead.parse::<LitStr>().ok();
        let is_whole_value = ahead.is_empty() || ahead.peek(Token![,]) || ahead.peek(Ident::peek_any);
        let quoted = if is_whole_value { string } else { None };
        let Some(text) = quoted else {
            // The value is bare. `finish` reports a parse error, or any tokens that are left before the comma.
            let parsed = parse(self.input);
            return Some((self.finish(what, parsed)?, None));
        };

        // The value is quoted. Consume the literal, and parse its contents.
        self.input.advance_to(&ahead);
        if text.value().trim().is_empty() {
            return self.refuse_with_form(text, format!("the value of `{}` is empty", self.name));
        }
        let parsed = text.parse_with(parse);
        if parsed.is_err()
            && let Some(advice) = template::advice(&self.name.to_string(), &text.value())
        {
            return self.refuse(text, advice);
        }
        Some((self.finish(what, parsed)?, Some(text)))
    }

    /// Reads the value after `=` without parsing the inside of a string, for arguments that take a literal.
    pub(super) fn literal(&mut self) -> Option<Expr> {
        self.equals()?;
        // If the user's `macro_rules!` passes the literal to the attribute, rustc wraps it in an invisible group.
        // Unwrap that group.
        let parsed = self.input.parse().map(|value| match value {
            Expr::Group(group) => *group.expr,
            value => value,
        });
        self.finish("a value", parsed)
    }

    /// Reads a string literal. Any other value is reported with `reason`, and `quoted` guesses the string that the user
    /// meant by it.
    pub(super) fn string(&mut self, reason: &str, quoted: impl Fn(&Expr) -> String) -> Option<LitStr> {
        match self.literal()? {
            Expr::Lit(ExprLit {
                lit: Lit::Str(text), ..
            }) => Some(text),
            value => {
                let fault = format!("{reason}; write `{} = \"{}\"`", self.name, quoted(&value));
                self.refuse(value, fault)
            }
        }
    }

    /// Consumes the `=`. Reports an error and returns `None` if the `=` or the value is missing.
    fn equals(&mut self) -> Option<()> {
        let name = self.name;
        if !self.input.peek(Token![=]) {
            return self.refuse_with_form(name, format!("`{name}` takes its value after `=`"));
        }
        let equals: Token![=] = self.input.parse().ok()?;
        if self.is_at_end() {
            return self.refuse_with_form(equals, format!("the value of `{name}` is missing"));
        }
        Some(())
    }

    /// Takes the result of parsing an argument's value, and checks that the argument ends there. Returns the value, or
    /// reports an error and returns `None`. In the error, `what` describes the expected value, and `self.form` is an
    /// example of the argument.
    fn finish<T>(&mut self, what: &str, parsed: syn::Result<T>) -> Option<T> {
        let name = self.name;
        let form = self.form;
        let value = match parsed {
            Ok(value) => value,
            Err(error) => {
                let text = format!("`{name}` is not {what} ({error}); write `{form}`");
                self.errors.push(syn::Error::new(error.span(), text));
                return None;
            }
        };

        if self.is_at_end() {
            return Some(value);
        }

        // If `name =` follows, only the comma is missing. The value itself is valid, so keep it.
        if let Some(next) = next_argument(self.input) {
            let text = format!("a comma is missing before `{next}`");
            self.errors.at(next, text);
            return Some(value);
        }

        // Something else follows the value. Show the error on its first token.
        let rest: TokenTree = self.input.parse().ok()?;
        self.refuse_with_form(rest, format!("the value of `{name}` ends before this"))
    }

    /// Reports a wrong value, and returns `None` for the caller to pass on.
    pub(super) fn refuse<T>(&mut self, value: impl ToTokens, fault: impl Display) -> Option<T> {
        self.errors.at(value, fault);
        None
    }

    /// Reports a wrong value, together with the way to write the argument.
    fn refuse_with_form<T>(&mut self, value: impl ToTokens, fault: impl Display) -> Option<T> {
        self.refuse(value, format!("{fault}; write `{}`", self.form))
    }
}

/// Returns the next argument's name if the input continues with `name =`. Consumes nothing.
pub(super) fn next_argument(input: ParseStream<'_>) -> Option<Ident> {
    let ahead = input.fork();
    let name = ahead.call(Ident::parse_any).ok()?;
    let is_assigned = ahead.peek(Token![=]) && !ahead.peek(Token![==]);
    if is_assigned { Some(name) } else { None }
}

pub(super) fn integer(value: &Expr) -> Option<&LitInt> {
    match value {
        Expr::Lit(ExprLit {
            lit: Lit::Int(number), ..
        }) => Some(number),
        _ => None,
    }
}

/// Skips past the next comma. Any tokens before it belong to an argument whose error was already reported. If the comma
/// is missing, this stops at the next `name =` that names one of `arguments`, so that argument is still parsed.
pub(super) fn skip_to_comma(input: ParseStream<'_>, arguments: &[&str]) -> syn::Result<()> {
    let is_argument = |name: Ident| arguments.iter().any(|argument| name == argument);
    while !input.is_empty() && !next_argument(input).is_some_and(is_argument) {
        if input.parse::<Option<Token![,]>>()?.is_some() {
            return Ok(());
        }
        input.parse::<TokenTree>()?;
    }
    Ok(())
}
