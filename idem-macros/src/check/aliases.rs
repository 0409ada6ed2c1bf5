//! Finds the variables through which a body reaches its transaction, such as `conn` after `let conn = &mut *tx;`.

use quote::ToTokens;
use syn::{Expr, ExprCall, Ident, Pat, Stmt};

use crate::check::mentions::is_mentioned;
use crate::handler::Handler;
use crate::types::{bindings, text};

/// The methods that pass on the value of a `Result`.
pub(super) const UNWRAPPING: [&str; 6] = [
    "unwrap",
    "unwrap_or_else",
    "expect",
    "map_err",
    "context",
    "with_context",
];

/// The methods without arguments that lend the connection of their receiver.
const LENDING: [&str; 4] = ["acquire", "as_mut", "begin", "deref_mut"];

/// The functions that lend the connection which they take.
const LENDERS: [&str; 4] = ["Acquire::begin", "Connection::begin", "idem::begin", "Orm::new"];

/// The name of the transaction parameter, and those of the variables that borrow it at one point in the body.
#[derive(Clone)]
pub(super) struct Aliases(Vec<Ident>);

impl Aliases {
    /// Returns `None` if the transaction has no name, so that the body cannot use it.
    pub(super) fn new(handler: &Handler) -> Option<Self> {
        let name = only_name(&handler.transaction.as_ref()?.pattern)?;
        Some(Self(vec![name.clone()]))
    }

    /// Adds the statement's variable, if it is a `let` that borrows the transaction.
    pub(super) fn declare(&mut self, statement: &Stmt) {
        if let Stmt::Local(local) = statement
            && let Some(name) = only_name(&local.pat)
            && let Some(init) = &local.init
            && self.is_transaction(&init.expr)
        {
            self.0.push(name.clone());
        }
    }

    pub(super) fn are_mentioned(&self, code: impl ToTokens) -> bool {
        self.0.iter().any(|name| is_mentioned(&code, name))
    }

    /// Whether the expression is the transaction in some form. A value that was read through it is not.
    pub(super) fn is_transaction(&self, expression: &Expr) -> bool {
        match expression {
            Expr::Path(path) => self.0.iter().any(|name| path.path.is_ident(name)),
            Expr::Await(awaited) => self.is_transaction(&awaited.base),
            Expr::Group(group) => self.is_transaction(&group.expr),
            Expr::Paren(paren) => self.is_transaction(&paren.expr),
            Expr::Reference(reference) => self.is_transaction(&reference.expr),
            Expr::Try(tried) => self.is_transaction(&tried.expr),
            Expr::Unary(unary) => self.is_transaction(&unary.expr),
            Expr::Call(call) => is_lender(call) && call.args.iter().any(|argument| self.is_transaction(argument)),
            Expr::MethodCall(call) => {
                let is_lending = LENDING.iter().any(|name| call.method == name) && call.args.is_empty();
                let is_unwrapping = UNWRAPPING.iter().any(|name| call.method == name);
                (is_lending || is_unwrapping) && self.is_transaction(&call.receiver)
            }
            _ => false,
        }
    }
}

fn is_lender(call: &ExprCall) -> bool {
    let function = text(&call.func);
    LENDERS.iter().any(|name| function.ends_with(name))
}

/// Returns the variable of a pattern that binds exactly one.
pub(super) fn only_name(pattern: &Pat) -> Option<&Ident> {
    match bindings(pattern)[..] {
        [binding] => Some(&binding.ident),
        _ => None,
    }
}
