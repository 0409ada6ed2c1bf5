//! Warns of a lock that is meant to protect the body's writes, but is released before they are committed.

use quote::ToTokens as _;
use syn::visit::{self, Visit};
use syn::{Block, Expr, ExprMethodCall, FnArg, Ident, Item, Local, Pat, Stmt};

use crate::check::mentions::is_mentioned;
use crate::check::warnings::warning::Warning;
use crate::handler::Handler;
use crate::types::{bindings, is_guard, text};

/// The methods of mutexes, including those with a lock for each key.
const OF_MUTEXES: [&str; 5] = ["lock", "lock_owned", "lock_arc", "try_lock", "try_lock_owned"];

/// The methods of read-write locks. Those of files and sockets have the same names, but take arguments.
const OF_READ_WRITE_LOCKS: [&str; 5] = ["write", "write_owned", "try_write", "read", "read_owned"];

pub(super) fn check(handler: &Handler, warnings: &mut Vec<Warning>) {
    check_moved_guards(handler, warnings);
    let Some(transaction) = &handler.transaction else {
        return;
    };
    if let Some(binding) = bindings(&transaction.pattern).pop() {
        let mut finder = Finder {
            transaction: &binding.ident,
            parameters: handler.names().map(|(_, name)| name).collect(),
            names_advisory_lock: handler.item.to_token_stream().to_string().contains("PgAdvisoryLock"),
            warnings,
        };
        finder.visit_block(&handler.item.block);
    }
}

/// Warns if a guard among the parameters is moved into an async block around the whole body, as `#[instrument]` does when
/// it stands above the attribute.
fn check_moved_guards(handler: &Handler, warnings: &mut Vec<Warning>) {
    let typed = handler.parameters().filter_map(|input| match input {
        FnArg::Typed(input) => Some(input),
        FnArg::Receiver(_) => None,
    });
    let guards = typed.filter(|input| is_guard(&input.ty));
    for guard in guards.flat_map(|input| bindings(&input.pat)) {
        let name = &guard.ident;
        let moves_guard = |statement: &Stmt| match statement {
            Stmt::Local(Local { init: Some(init), .. }) => {
                matches!(&*init.expr, Expr::Async(block) if block.capture.is_some() && is_mentioned(block, name))
            }
            _ => false,
        };
        if handler.item.block.stmts.iter().any(moves_guard) {
            warnings.push(Warning {
                name: "lock_is_released_before_commit",
                span: name.span(),
                text: format!(
                    "an `async move` block takes `{name}`, and releases it before the transaction commits; if that block comes from `#[instrument]`, put it below `#[idempotent]`, and otherwise keep the guard in the caller"
                ),
            });
        }
    }
}

/// A visitor that looks for such locks in each block of the body.
struct Finder<'a> {
    transaction: &'a Ident,
    parameters: Vec<Ident>,
    /// Whether the handler mentions sqlx's `PgAdvisoryLock`.
    names_advisory_lock: bool,
    warnings: &'a mut Vec<Warning>,
}

impl Finder<'_> {
    /// Returns the call that takes a lock, if the expression is one. Looks through `.await`, `?` and `unwrap()`.
    fn lock_call<'e>(&self, expression: &'e Expr) -> Option<&'e ExprMethodCall> {
        match expression {
            Expr::Await(awaited) => self.lock_call(&awaited.base),
            Expr::Try(tried) => self.lock_call(&tried.expr),
            Expr::MethodCall(call) if self.takes_lock(call) => Some(call),
            Expr::MethodCall(call) if ["unwrap", "expect", "map_err"].iter().any(|name| call.method == name) => {
                self.lock_call(&call.receiver)
            }
            _ => None,
        }
    }

    fn takes_lock(&self, call: &ExprMethodCall) -> bool {
        let is_of = |methods: &[&str]| methods.iter().any(|method| call.method == method);
        // A call that involves the transaction locks in the database, which is what the warning recommends. So may one
        // on a local variable, which could wrap the transaction.
        if is_mentioned(call, self.transaction) {
            return false;
        }
        if call.args.is_empty() {
            return is_of(&OF_MUTEXES) || is_of(&OF_READ_WRITE_LOCKS);
        }
        let is_on_static = text(&call.receiver).starts_with(char::is_uppercase);
        let is_on_parameter = self.parameters.iter().any(|name| is_mentioned(&call.receiver, name));
        is_of(&OF_MUTEXES) && (is_on_static || is_on_parameter)
    }

    /// Whether the statements use the transaction while they hold the guard, and never use the guard itself. A guard
    /// that is used protects its own data, for which the end of the body is soon enough.
    fn guards_only_the_transaction(&self, guard: &Ident, statements: &[Stmt]) -> bool {
        let release = format!("drop ({guard})");
        let is_release = |statement: &Stmt| {
            let code = statement.to_token_stream().to_string().replace("drop(", "drop (");
            matches!(statement, Stmt::Expr(Expr::Call(_), _)) && code.contains(&release)
        };
        let held: Vec<&Stmt> = statements
            .iter()
            .take_while(|statement| !is_release(statement))
            .collect();
        held.iter().any(|statement| is_mentioned(statement, self.transaction))
            && !held.iter().any(|statement| is_mentioned(statement, guard))
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_block(&mut self, block: &Block) {
        for (index, statement) in block.stmts.iter().enumerate() {
            if let Stmt::Local(local) = statement
                && let Some(guard) = only_name(&local.pat)
                && let Some(call) = local.init.as_ref().and_then(|init| self.lock_call(&init.expr))
                && self.guards_only_the_transaction(guard, &block.stmts[index + 1..])
            {
                self.warnings.push(Warning {
                    name: "lock_is_released_before_commit",
                    span: call.method.span(),
                    text: "this lock is released when the body ends, before the transaction commits, so its next holder can read the old rows and overwrite this update; take the lock in the caller, or lock the rows with `SELECT .. FOR UPDATE`".to_owned(),
                });
            }
        }
        visit::visit_block(self, block);
    }

    /// Finds sqlx's advisory lock, which belongs to the session, and which its guard releases.
    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        let is_acquire = (call.method == "acquire" || call.method == "try_acquire") && call.args.len() == 1;
        let is_named_lock = text(&call.receiver).to_lowercase().ends_with("lock");
        if is_acquire && (self.names_advisory_lock || is_named_lock && is_mentioned(&call.args, self.transaction)) {
            self.warnings.push(Warning {
                name: "lock_is_released_before_commit",
                span: call.method.span(),
                text: "a `PgAdvisoryLock` is released when the body ends, before the transaction commits, so its next holder can read the old rows and overwrite this update; run `SELECT pg_advisory_xact_lock($1)`, whose lock lasts until the commit".to_owned(),
            });
        }
        visit::visit_expr_method_call(self, call);
    }

    /// Skips nested items, which cannot see the transaction.
    fn visit_item(&mut self, _: &Item) {}
}

fn only_name(pattern: &Pat) -> Option<&Ident> {
    match bindings(pattern)[..] {
        [binding] => Some(&binding.ident),
        _ => None,
    }
}
