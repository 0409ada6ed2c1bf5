//! Checks `pool`, and finds a body that would write through the pool instead of the transaction.

use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Expr, ExprMethodCall, FnArg, Item, Macro, PatType, Token};

use crate::args::Args;
use crate::check::names::{Misuse, Names};
use crate::check::scope::Scope;
use crate::check::state::reads_gauge;
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::{bindings, is_pool, text};

/// Without `allow_pool`, refuses a body that uses the transaction's own pool, and other pools among the parameters.
///
/// A write through a pool is not part of the handler's transaction, so it would be repeated with each delivery.
pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    let scope = Scope::for_handler(handler);
    let source = args.pool.as_ref().map(|pool| Names::collect(pool, &scope));
    // Check the expression in `pool = ".."`. It need not use a parameter, since it may be a static or a function call.
    // So report only an unknown variable, or a use of the transaction.
    match source.as_ref().and_then(Names::worst) {
        Some((Misuse::Transaction, path)) => {
            return errors.at(
                path,
                "a transaction has no pool; name a pool, as in `pool = \"self.pool\"`",
            );
        }
        Some((Misuse::Unknown, path)) => {
            let name = text(&path.path);
            let hint = scope.hint(&name, " or a static");
            let text = format!("the pool is `{name}`, which is not a parameter of the handler; {hint}");
            return errors.at(path, text);
        }
        _ => {}
    }
    // Do not look for uses of a pool if the user allowed them, or after an earlier error. If `pool` is invalid, we do
    // not know which pool to look for. If the handler has no transaction parameter, a pool in its place was already
    // reported.
    let is_pool_invalid = args.has("pool") && source.is_none();
    if args.has("allow_pool") || is_pool_invalid || handler.transaction.is_none() {
        return;
    }

    if let Some(pool) = &args.pool {
        // Report each place where the body uses the pool that the transaction comes from.
        let pool = text(owner(pool));
        PoolUseReporter { pool, errors }.visit_block(&handler.item.block);
    }

    // Refuse each parameter that is a pool, because writes through it would bypass the transaction. Allow only the
    // parameters that the argument `pool` names as the transaction's source.
    let sources = source.map_or_default(|names| names.all);
    for input in &handler.item.sig.inputs {
        if let FnArg::Typed(PatType { pat, ty, .. }) = input
            && is_pool(ty)
            && !bindings(pat).iter().any(|name| sources.contains(&&name.ident))
        {
            errors.at(
                ty,
                "writes through a pool bypass the transaction: they survive a rollback, and are repeated on redelivery; use the transaction parameter, or permit the pool for reads with `allow_pool` in `#[idempotent(..)]`",
            );
        }
    }
}

/// Strips borrows, dereferences and clones from an expression, so that `&self.pool.clone()` becomes `self.pool`.
fn owner(pool: &Expr) -> &Expr {
    match pool {
        Expr::Reference(reference) => owner(&reference.expr),
        Expr::Unary(unary) => owner(&unary.expr),
        Expr::Paren(paren) => owner(&paren.expr),
        Expr::Group(group) => owner(&group.expr),
        Expr::MethodCall(call) if ["clone", "as_ref", "get_ref"].iter().any(|name| call.method == name) => {
            owner(&call.receiver)
        }
        _ => pool,
    }
}

/// Reports each use of the pool in a body.
struct PoolUseReporter<'a> {
    pool: String,
    errors: &'a mut Errors,
}

impl Visit<'_> for PoolUseReporter<'_> {
    fn visit_expr(&mut self, expression: &Expr) {
        if text(expression) != self.pool {
            return visit::visit_expr(self, expression);
        }
        self.errors.at(
            expression,
            "this takes a second connection from the handler's pool: its writes survive a rollback and are repeated on redelivery, and it may wait for the connection that the handler holds; use the transaction parameter, or permit the pool for reads with `allow_pool` in `#[idempotent(..)]`",
        );
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        let is_harmless = reads_gauge(call) && text(owner(&call.receiver)) == self.pool;
        if !is_harmless {
            visit::visit_expr_method_call(self, call);
        }
    }

    fn visit_macro(&mut self, call: &Macro) {
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        arguments
            .iter()
            .flatten()
            .for_each(|argument| self.visit_expr(argument));
    }

    /// Skips nested items, which cannot see the handler's parameters.
    fn visit_item(&mut self, _: &Item) {}
}
