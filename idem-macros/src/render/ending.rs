//! Makes rustc explain a `tx.commit()` or `tx.rollback()` in a handler's body, where its own advice would be wrong.
//!
//! The name alone proves nothing, because the user may have a method of that name. So the call stays, and gets a trait
//! of the runtime in scope, which rustc only chooses if it finds no method of the user's.

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{quote, quote_spanned};
use syn::visit::{self, Visit};
use syn::visit_mut::{self, VisitMut};
use syn::{Block, Expr, ExprMethodCall, ExprReference, Item, Macro, PatIdent, UnOp};

use crate::handler::Transaction;
use crate::render::runtime_path::RuntimePath;

/// Returns the body with each `commit()` and `rollback()` on the transaction wrapped.
pub(super) fn explained(body: &Block, transaction: &Transaction, runtime: &RuntimePath) -> Block {
    let mut body = body.clone();
    let Some(name) = transaction.name() else { return body };
    let mut shadowing = Shadowing {
        name: &name,
        is_possible: false,
    };
    shadowing.visit_block(&body);
    // Change nothing if the body may rebind the transaction's name. The new variable could be a nested transaction,
    // which the body does have to commit.
    if !shadowing.is_possible {
        CallWrapper { name: &name, runtime }.visit_block_mut(&mut body);
    }
    body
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

/// A visitor that wraps the calls on the transaction, whose parameter is called `name`.
struct CallWrapper<'a> {
    name: &'a str,
    runtime: &'a RuntimePath,
}

impl CallWrapper<'_> {
    /// Whether this looks like sqlx's `commit` or `rollback`, which take no arguments, on the handler's transaction.
    fn may_end_transaction(&self, call: &ExprMethodCall) -> bool {
        (call.method == "commit" || call.method == "rollback")
            && call.args.is_empty()
            && call.turbofish.is_none()
            && self.is_transaction(&call.receiver)
    }

    fn is_transaction(&self, expression: &Expr) -> bool {
        match expression {
            Expr::Path(path) => path.path.is_ident(self.name),
            Expr::Paren(paren) => self.is_transaction(&paren.expr),
            Expr::Reference(reference) => reference.mutability.is_some() && self.is_transaction(&reference.expr),
            Expr::Unary(unary) => matches!(unary.op, UnOp::Deref(_)) && self.is_transaction(&unary.expr),
            _ => false,
        }
    }
}

impl VisitMut for CallWrapper<'_> {
    fn visit_expr_mut(&mut self, expression: &mut Expr) {
        let call = match expression {
            Expr::MethodCall(call) if self.may_end_transaction(call) => call,
            _ => return visit_mut::visit_expr_mut(self, expression),
        };
        let method = &call.method;
        let private = self.runtime.at(method.span());

        // The runtime's trait is implemented for references, so borrow a receiver such as `(*tx)`. That borrow and the
        // import get the macro's span, so that lints do not report them in the user's code.
        let own = self.runtime.at(Span::call_site());
        let import = quote!(use #own::ending::Ending as _;);
        let mut receiver = &*call.receiver;
        while let Expr::Paren(paren) = receiver {
            receiver = &paren.expr;
        }
        let receiver = match receiver {
            Expr::Unary(_) => quote!((&mut #receiver)),
            Expr::Reference(ExprReference { expr, .. }) => quote!((&mut #expr)),
            _ => quote!(#receiver),
        };

        // A `commit` of sqlx's `AnyConnectionBackend` would count as the user's, so check that this trait is not in scope.
        // The parentheses make the block an expression, also at the start of a statement.
        *expression = Expr::Verbatim(quote_spanned!(method.span()=> ({
            #import
            if false {
                #private::ending::refuse_any_connection(#receiver.start_rollback());
            }
            #receiver.#method()
        })));
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}
