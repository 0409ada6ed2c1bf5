//! Turns the body's own `return`s into `break`s, so that they reach the COMMIT at the end of its async block.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{ToTokens as _, quote};
use syn::parse::ParseStream;
use syn::visit_mut::{self, VisitMut};
use syn::{Block, Expr, ExprBreak, Item, Lifetime, Macro, Token};

/// The label of the block around the body. It is hygienic, so it cannot collide with the user's.
pub(super) fn label() -> Lifetime {
    Lifetime::new("'body", Span::mixed_site())
}

pub(super) fn replace_with_breaks(body: &mut Block) {
    Replacer.visit_block_mut(body);
}

struct Replacer;

impl VisitMut for Replacer {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        // A `return` in one of these does not leave the body.
        if matches!(expression, Expr::Closure(_) | Expr::Async(_) | Expr::Const(_)) {
            return;
        }
        visit_mut::visit_expr_mut(self, expression);

        // A `return` without a value stays, so that rustc's error names it.
        if let Expr::Return(exit) = expression
            && let Some(mut value) = exit.expr.take()
        {
            // rustc would warn that `break 'body loop { .. }` looks like a loop with a label.
            if matches!(*value, Expr::Block(_) | Expr::Loop(_) | Expr::Group(_)) {
                *value = Expr::Verbatim(quote!((#value)));
            }
            *expression = Expr::Break(ExprBreak {
                attrs: std::mem::take(&mut exit.attrs),
                break_token: Token![break](exit.return_token.span),
                label: Some(label()),
                expr: Some(value),
            });
        }
    }

    /// Enters only the arms of `select!`. Any other macro may put its arguments in a closure.
    fn visit_macro_mut(&mut self, call: &mut Macro) {
        let name = call.path.segments.last().map(|last| last.ident.to_string());
        if matches!(name.as_deref(), Some("select" | "select_biased"))
            && let Ok(tokens) = call.parse_body_with(replace_in_arms)
        {
            call.tokens = tokens;
        }
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

/// Copies the arguments of a `select!`, and replaces the `return`s in the expression after each `=>`.
fn replace_in_arms(input: ParseStream<'_>) -> syn::Result<TokenStream> {
    let mut tokens = TokenStream::new();
    while !input.is_empty() {
        if let Some(arrow) = input.parse::<Option<Token![=>]>>()? {
            let mut arm = Expr::parse_with_earlier_boundary_rule(input)?;
            Replacer.visit_expr_mut(&mut arm);
            tokens.extend(quote!(#arrow #arm));
        } else {
            input.parse::<TokenTree>()?.to_tokens(&mut tokens);
        }
    }
    Ok(tokens)
}
