//! Refuses a lock that the body holds while it uses the transaction, because it is released before the commit.

use quote::ToTokens as _;
use syn::visit::{self, Visit};
use syn::{Block, Expr, ExprCall, ExprIf, ExprMatch, ExprMethodCall, FnArg, Ident, Item, Local, Pat, Stmt};

use crate::args::Args;
use crate::check::aliases::{Aliases, UNWRAPPING, only_name};
use crate::check::fallbacks::only_expression;
use crate::check::mentions::is_mentioned;
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::{bindings, is_guard, text};

/// The methods of mutexes, including those with a lock for each key.
const OF_MUTEXES: [&str; 5] = ["lock", "lock_owned", "lock_arc", "try_lock", "try_lock_owned"];

/// The methods of read-write locks. Those of files and sockets have the same names, but take arguments.
const OF_READ_WRITE_LOCKS: [&str; 5] = ["write", "write_owned", "try_write", "read", "read_owned"];

const IF_HARMLESS: &str = "if it guards no rows, add `allow_lock` to `#[idempotent(..)]`";

pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    if args.has("allow_lock") {
        return;
    }
    check_moved_guards(handler, errors);
    if let Some(aliases) = Aliases::new(handler) {
        let mut finder = Finder {
            aliases,
            parameters: handler.names().map(|(_, name)| name).collect(),
            names_advisory_lock: handler.item.to_token_stream().to_string().contains("PgAdvisoryLock"),
            errors,
        };
        finder.visit_block(&handler.item.block);
    }
}

/// Refuses a guard among the parameters that is moved into an async block around the whole body, as `#[instrument]` does when
/// it stands above the attribute.
fn check_moved_guards(handler: &Handler, errors: &mut Errors) {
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
            errors.at(name, format!(
                "an `async move` block takes `{name}`, and releases it before the transaction commits; if that block comes from `#[instrument]`, put it below `#[idempotent]`, and otherwise keep the guard in the caller; {IF_HARMLESS}"
            ));
        }
    }
}

/// A visitor that looks for such locks in each block of the body.
struct Finder<'a> {
    aliases: Aliases,
    parameters: Vec<Ident>,
    /// Whether the handler mentions sqlx's `PgAdvisoryLock`.
    names_advisory_lock: bool,
    errors: &'a mut Errors,
}

impl Finder<'_> {
    /// Returns the call that takes a lock, if the expression is one. Looks through `.await`, `?`, `unwrap()` and
    /// `timeout(..)`.
    fn lock_call<'e>(&self, expression: &'e Expr) -> Option<&'e ExprMethodCall> {
        match expression {
            Expr::Await(awaited) => self.lock_call(&awaited.base),
            Expr::Try(tried) => self.lock_call(&tried.expr),
            Expr::Call(call) if is_timeout(call) => match call.args.last()? {
                Expr::Async(future) => self.lock_call(only_expression(&future.block)?),
                future => self.lock_call(future),
            },
            Expr::MethodCall(call) if self.takes_lock(call) => Some(call),
            Expr::MethodCall(call) if UNWRAPPING.iter().any(|name| call.method == name) => {
                self.lock_call(&call.receiver)
            }
            _ => None,
        }
    }

    fn takes_lock(&self, call: &ExprMethodCall) -> bool {
        let is_of = |methods: &[&str]| methods.iter().any(|method| call.method == method);
        // A call that involves the transaction locks in the database, which is what the error recommends. So may one
        // on a local variable, which could wrap the transaction.
        if self.aliases.are_mentioned(call) {
            return false;
        }
        if is_standard_stream(&call.receiver) {
            return false;
        }
        if call.args.is_empty() {
            return is_of(&OF_MUTEXES) || is_of(&OF_READ_WRITE_LOCKS);
        }
        let is_on_static = text(&call.receiver).starts_with(char::is_uppercase);
        let is_on_parameter = self.parameters.iter().any(|name| is_mentioned(&call.receiver, name));
        is_of(&OF_MUTEXES) && (is_on_static || is_on_parameter)
    }

    /// Reports a variable that is a lock's guard, if the `scope` in which it lives uses the transaction before it is dropped.
    fn check_binding(&mut self, pattern: &Pat, value: &Expr, scope: &[Stmt]) {
        let Some((guard, call)) = only_name(pattern).zip(self.lock_call(value)) else {
            return;
        };
        let held: Vec<&Stmt> = scope.iter().take_while(|statement| !drops(statement, guard)).collect();
        let uses_transaction = held.iter().any(|statement| self.aliases.are_mentioned(statement));
        let uses_guard = held.iter().any(|statement| is_mentioned(statement, guard));
        if uses_transaction && (is_exclusive(call, value) || !uses_guard) {
            self.errors.at(&call.method, format!(
                "this lock is released when the body ends, before the transaction commits, so its next holder can read the old rows and overwrite this update; take the lock in the caller, or lock the rows with `SELECT .. FOR UPDATE`; {IF_HARMLESS}"
            ));
        }
    }
}

impl Visit<'_> for Finder<'_> {
    fn visit_block(&mut self, block: &Block) {
        let outside = self.aliases.clone();
        for (index, statement) in block.stmts.iter().enumerate() {
            if let Stmt::Local(local) = statement
                && let Some(init) = &local.init
            {
                self.check_binding(&local.pat, &init.expr, &block.stmts[index + 1..]);
            }
            self.visit_stmt(statement);
            self.aliases.declare(statement);
        }
        self.aliases = outside;
    }

    fn visit_expr_if(&mut self, branches: &ExprIf) {
        if let Expr::Let(condition) = &*branches.cond {
            self.check_binding(&condition.pat, &condition.expr, &branches.then_branch.stmts);
        }
        visit::visit_expr_if(self, branches);
    }

    fn visit_expr_match(&mut self, cases: &ExprMatch) {
        for arm in cases.arms.iter().filter(|arm| !text(&arm.pat).starts_with("Err")) {
            match &*arm.body {
                Expr::Block(body) => self.check_binding(&arm.pat, &cases.expr, &body.block.stmts),
                body => self.check_binding(&arm.pat, &cases.expr, &[Stmt::Expr(body.clone(), None)]),
            }
        }
        visit::visit_expr_match(self, cases);
    }

    /// Finds sqlx's advisory lock, which belongs to the session, and which its guard releases.
    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        let is_acquire = (call.method == "acquire" || call.method == "try_acquire") && call.args.len() == 1;
        let is_named_lock = text(&call.receiver).to_lowercase().ends_with("lock");
        if is_acquire && (self.names_advisory_lock || is_named_lock && self.aliases.are_mentioned(&call.args)) {
            self.errors.at(&call.method, format!(
                "a `PgAdvisoryLock` is released when the body ends, before the transaction commits, so its next holder can read the old rows and overwrite this update; run `SELECT pg_advisory_xact_lock($1)`, whose lock lasts until the commit; {IF_HARMLESS}"
            ));
        }
        visit::visit_expr_method_call(self, call);
    }

    /// Skips nested items, which cannot see the transaction.
    fn visit_item(&mut self, _: &Item) {}
}

/// Whether the call evidently keeps other deliveries out. A reader does not, and `file.write()?` is no lock's, since a lock's
/// error holds its guard. A bare `document.write()` may be either.
fn is_exclusive(call: &ExprMethodCall, whole: &Expr) -> bool {
    let method = call.method.to_string();
    let is_fallible = matches!(whole, Expr::Try(tried) if !awaits_timeout(&tried.expr));
    let is_fallible_write = method == "write" && is_fallible && !text(whole).contains("map_err");
    let is_plain_write = method == "write" && matches!(whole, Expr::MethodCall(last) if last.method == "write");
    !method.starts_with("read") && !is_fallible_write && !is_plain_write
}

fn is_timeout(call: &ExprCall) -> bool {
    matches!(text(&call.func).rsplit("::").next(), Some("timeout" | "timeout_at"))
}

fn awaits_timeout(expression: &Expr) -> bool {
    matches!(expression, Expr::Await(awaited) if matches!(&*awaited.base, Expr::Call(call) if is_timeout(call)))
}

fn is_standard_stream(receiver: &Expr) -> bool {
    let receiver = text(receiver);
    ["stdin", "stdout", "stderr"].iter().any(|name| receiver.contains(name))
}

fn drops(statement: &Stmt, guard: &Ident) -> bool {
    let Stmt::Expr(Expr::Call(call), _) = statement else {
        return false;
    };
    text(&call.func).rsplit("::").next() == Some("drop") && is_mentioned(&call.args, guard)
}
