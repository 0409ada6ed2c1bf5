//! Refuses a nested transaction that the body never ends. sqlx rolls it back when it is dropped, so the claim would be
//! committed without its writes.

use proc_macro2::{TokenStream, TokenTree};
use quote::quote;
use syn::visit::{self, Visit};
use syn::{Block, Expr, ExprReference, Ident, Item, Stmt};

use crate::check::aliases::{Aliases, UNWRAPPING, only_name};
use crate::check::mentions::is_mark;
use crate::errors::Errors;
use crate::handler::Handler;

/// The methods of a transaction that only borrow it. Any other may end it.
const BORROWING: [&str; 10] = [
    "acquire",
    "as_mut",
    "begin",
    "deref_mut",
    "execute",
    "fetch",
    "fetch_all",
    "fetch_one",
    "fetch_optional",
    "prepare",
];

pub(super) fn check(handler: &Handler, errors: &mut Errors) {
    if let Some(aliases) = Aliases::new(handler) {
        Finder { aliases, errors }.visit_block(&handler.item.block);
    }
}

struct Finder<'a> {
    aliases: Aliases,
    errors: &'a mut Errors,
}

impl Finder<'_> {
    /// Reports the value if it is a new transaction inside the handler's.
    fn refuse(&mut self, value: &Expr) {
        if let Some(begin) = begin_in(value)
            && self.aliases.is_transaction(value)
        {
            self.errors.at(
                begin,
                "this nested transaction is never committed, so its writes are rolled back, and the message still counts as processed; the attribute has already begun a transaction, so write through that, or end this one with `commit()` or `rollback()`",
            );
        }
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_block(&mut self, block: &Block) {
        let outside = self.aliases.clone();
        for (index, statement) in block.stmts.iter().enumerate() {
            let scope = &block.stmts[index + 1..];
            if let Stmt::Local(local) = statement
                && let Some(init) = &local.init
                && let Some(name) = only_name(&local.pat)
                && !may_move(quote!(#(#scope)*), name)
            {
                self.refuse(&init.expr);
            }
            self.visit_stmt(statement);
            self.aliases.declare(statement);
        }
        self.aliases = outside;
    }

    /// Finds one that is only a temporary, as in `save(&mut tx.begin().await?)`.
    fn visit_expr_reference(&mut self, reference: &ExprReference) {
        match &*reference.expr {
            Expr::Unary(dereferenced) => self.refuse(&dereferenced.expr),
            value => self.refuse(value),
        }
        visit::visit_expr_reference(self, reference);
    }

    /// Skips nested items, which cannot see the transaction.
    fn visit_item(&mut self, _: &Item) {}
}

/// Returns the name `begin`, if the expression is the result of such a call.
fn begin_in(value: &Expr) -> Option<&Ident> {
    let name = match value {
        Expr::Await(awaited) => return begin_in(&awaited.base),
        Expr::Paren(paren) => return begin_in(&paren.expr),
        Expr::Try(tried) => return begin_in(&tried.expr),
        Expr::MethodCall(call) if UNWRAPPING.iter().any(|name| call.method == name) => return begin_in(&call.receiver),
        Expr::MethodCall(call) => &call.method,
        Expr::Call(call) if let Expr::Path(function) = &*call.func => &function.path.segments.last()?.ident,
        _ => return None,
    };
    Some(name).filter(|name| *name == "begin")
}

/// Whether the code does more with the variable than borrow it. Committing it, rolling it back and passing it on all move it.
fn may_move(code: TokenStream, name: &Ident) -> bool {
    let tokens: Vec<TokenTree> = code.into_iter().collect();
    tokens.iter().enumerate().any(|(index, token)| match token {
        TokenTree::Group(group) => may_move(group.stream(), name),
        TokenTree::Ident(ident) => ident == name && !is_borrowed(&tokens[..index], &tokens[index + 1..]),
        _ => false,
    })
}

/// Whether the tokens around a variable show that it is only borrowed.
fn is_borrowed(before: &[TokenTree], after: &[TokenTree]) -> bool {
    match (before, after) {
        (_, [dot, TokenTree::Ident(method), ..]) if is_mark(dot, '.') => BORROWING.iter().any(|name| method == name),
        ([.., ampersand, TokenTree::Ident(word)], _) => is_mark(ampersand, '&') && word == "mut",
        ([.., last], _) => is_mark(last, '&') || is_mark(last, '*'),
        ([], _) => false,
    }
}
