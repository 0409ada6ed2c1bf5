//! Refuses calls on the transaction for which rustc's own advice would be wrong, or missing.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::visit::{self, Visit};
use syn::visit_mut::{self, VisitMut};
use syn::{Block, Expr, ExprAwait, ExprMethodCall, Item, Macro, PatIdent, UnOp};

use crate::handler::Transaction;
use crate::types::is_tx;

const COMMIT: &str = "the handler's transaction is committed together with its claim, once the body returns `Ok`; \
                      remove this `commit()`, and end the body with `Ok(..)`";
const ROLLBACK: &str = "the handler's transaction is rolled back once the body returns `Err`; return an error instead \
                        of calling `rollback()`, or use `idem::savepoint` to undo only some writes";

/// Replaces each `tx.commit()`, `tx.rollback()` and `tx.publish(..).await` in the body with a `compile_error!`. If the
/// call stayed, rustc would report it a second time.
pub(super) fn refuse_wrong_calls(body: &mut Block, transaction: &Transaction) {
    let Some(name) = transaction.name() else { return };
    let mut shadowing = Shadowing {
        name: &name,
        is_possible: false,
    };
    shadowing.visit_block(body);
    // Report nothing if the body may rebind the transaction's name. The new variable could be a nested transaction,
    // which the body does have to commit.
    if shadowing.is_possible {
        return;
    }
    let mut calls = WrongCallReplacer {
        name: &name,
        is_tx: is_tx(&transaction.ty),
    };
    calls.visit_block_mut(body);
}

/// A visitor that finds out whether a body may bind `name` again.
struct Shadowing<'a> {
    name: &'a str,
    is_possible: bool,
}

impl Visit<'_> for Shadowing<'_> {
    fn visit_pat_ident(&mut self, binding: &PatIdent) {
        self.is_possible |= binding.ident == self.name;
        visit::visit_pat_ident(self, binding);
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.is_possible |= may_bind(call.tokens.clone(), self.name);
    }
}

/// Whether a macro with these tokens could bind `name`. A name before a dot or after a `*` is a use, not a binding.
fn may_bind(tokens: TokenStream, name: &str) -> bool {
    let tokens: Vec<TokenTree> = tokens.into_iter().collect();
    let is_mark = |index: Option<usize>, mark: char| matches!(index.and_then(|index| tokens.get(index)), Some(TokenTree::Punct(punct)) if punct.as_char() == mark);
    tokens.iter().enumerate().any(|(index, token)| match token {
        TokenTree::Group(group) => may_bind(group.stream(), name),
        TokenTree::Ident(ident) => {
            ident == name && !is_mark(Some(index + 1), '.') && !is_mark(index.checked_sub(1), '*')
        }
        _ => false,
    })
}

/// A visitor that replaces the wrong calls on the transaction, whose parameter is called `name`.
struct WrongCallReplacer<'a> {
    name: &'a str,
    /// Whether the transaction is a `Tx`. On a connection, `publish` can only be the user's own method.
    is_tx: bool,
}

impl WrongCallReplacer<'_> {
    /// Returns an error if the expression is `tx.commit()`, `tx.rollback()` or `tx.publish(..).await`, where `tx` is
    /// the handler's transaction. `self.call` returns `None` unless its argument is a method call on `tx`.
    fn fault(&self, expression: &Expr) -> Option<syn::Error> {
        if let Expr::Await(awaited) = expression {
            let call = self.call(&awaited.base)?;
            // Only idem's `Tx` has our `publish`. On a plain connection, it is the user's own method, which may be
            // async.
            if !self.is_tx || call.method != "publish" {
                return None;
            }
            let text = format!(
                "`publish` is not async: it keeps the event, which is written when the handler commits; remove this \
                 `.await`, as in `{}.publish(event)?;`",
                self.name
            );
            return Some(syn::Error::new_spanned(awaited.await_token, text));
        }

        // sqlx's `commit` and `rollback` take no arguments, so a call with arguments is some other method.
        let call = self.call(expression).filter(|call| call.args.is_empty())?;
        let text = match call.method.to_string().as_str() {
            "commit" => COMMIT,
            "rollback" => ROLLBACK,
            _ => return None,
        };
        Some(syn::Error::new_spanned(&call.method, text))
    }

    /// Returns the method call if the expression calls a method on the transaction. It also looks through the `?` of
    /// `tx.publish(..)?`.
    fn call<'e>(&self, expression: &'e Expr) -> Option<&'e ExprMethodCall> {
        match expression {
            Expr::MethodCall(call) if self.is_transaction(&call.receiver) => Some(call),
            Expr::Try(tried) => self.call(&tried.expr).filter(|call| call.method == "publish"),
            _ => None,
        }
    }

    fn is_transaction(&self, expression: &Expr) -> bool {
        match expression {
            Expr::Path(path) => path.path.is_ident(self.name),
            Expr::Paren(paren) => self.is_transaction(&paren.expr),
            Expr::Reference(reference) => self.is_transaction(&reference.expr),
            Expr::Unary(unary) => matches!(unary.op, UnOp::Deref(_)) && self.is_transaction(&unary.expr),
            _ => false,
        }
    }
}

impl VisitMut for WrongCallReplacer<'_> {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        let Some(error) = self.fault(expression) else {
            return visit_mut::visit_expr_mut(self, expression);
        };
        let error = error.into_compile_error();
        // Wrap the error in parentheses, so that it still parses as an expression at the start of a statement.
        let replacement = if let Expr::Await(ExprAwait { base, .. }) = expression {
            // Keep the call of `publish` without its `.await`, so that rustc does not warn that the variables in it are
            // unused.
            quote!(({ let _ = #base; #error }))
        } else {
            quote!((#error))
        };
        *expression = Expr::Verbatim(replacement);
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}
