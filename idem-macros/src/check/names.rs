//! Finds the names in an expression that are not allowed there.

use proc_macro2::{TokenStream, TokenTree};
use syn::visit::Visit;
use syn::{Expr, ExprCall, ExprMethodCall, ExprPath, Ident, Macro, PatIdent};

use crate::check::scope::Scope;
use crate::types::Bindings;

/// A visitor that collects the variables in an expression, and notes which of them the scope does not allow.
pub(super) struct Names<'a> {
    scope: &'a Scope,
    /// The variables that the expression binds itself, in a closure, a `match` or a `let`.
    bound: Vec<&'a PatIdent>,
    /// Every single-word name in the expression, including functions, but not fields or methods.
    pub(super) all: Vec<&'a Ident>,
    wrong: Vec<(Misuse, &'a ExprPath)>,
    /// Whether the expression depends on the message.
    pub(super) mention_message: bool,
}

/// Why a name is not allowed in an expression. The variants are ordered from the most to the least serious.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Misuse {
    /// The name is the transaction parameter.
    Transaction,
    /// The name is the parameter that holds all messages of a batch.
    Batch,
    /// The name is not a parameter.
    Unknown,
    /// The name is not a parameter, but it is passed to a call, so it may be a function, as in `.map(line_id)`.
    UnknownArgument,
}

impl<'a> Names<'a> {
    pub(super) fn collect(expression: &'a Expr, scope: &'a Scope) -> Self {
        let mut bindings = Bindings::default();
        bindings.visit_expr(expression);
        let mut names = Self {
            scope,
            bound: bindings.0,
            all: Vec::new(),
            wrong: Vec::new(),
            mention_message: false,
        };
        names.visit_expr(expression);
        names
    }

    /// Returns the most serious misuse, and the first name that commits it. `UnknownArgument` is ignored if the
    /// expression also uses a parameter, because the name is then probably a function.
    pub(super) fn worst(&self) -> Option<(Misuse, &'a ExprPath)> {
        let worst = self.wrong.iter().copied().min_by_key(|(wrong, _)| *wrong);
        worst.filter(|(wrong, _)| *wrong != Misuse::UnknownArgument || !self.mention_message)
    }

    /// Records one name. `unknown` is the misuse to record if the scope does not have that name.
    fn note(&mut self, path: &'a ExprPath, unknown: Misuse) {
        let Some(ident) = path.path.get_ident() else {
            return;
        };
        self.all.push(ident);
        let name = ident.to_string();
        let is_variable = !name.starts_with(char::is_uppercase);
        let is_bound = self.bound.iter().any(|binding| binding.ident == name);
        if self.scope.message.contains(&name) {
            self.mention_message = true;
        } else if self.scope.batch.as_ref() == Some(&name) {
            self.wrong.push((Misuse::Batch, path));
        } else if self.scope.transaction.as_ref() == Some(&name) {
            self.wrong.push((Misuse::Transaction, path));
        } else if is_variable && !is_bound && !self.scope.others.contains(&name) {
            self.wrong.push((unknown, path));
        }
    }

    fn visit_arguments(&mut self, arguments: impl IntoIterator<Item = &'a Expr>) {
        for argument in arguments {
            match argument {
                Expr::Path(path) => self.note(path, Misuse::UnknownArgument),
                other => self.visit_expr(other),
            }
        }
    }
}

impl<'a> Visit<'a> for Names<'a> {
    fn visit_expr_path(&mut self, path: &'a ExprPath) {
        self.note(path, Misuse::Unknown);
    }

    fn visit_expr_call(&mut self, call: &'a ExprCall) {
        // Do not check the name in `name(..)` against the parameters, because it is a function.
        match &*call.func {
            Expr::Path(path) => self.all.extend(path.path.get_ident()),
            other => self.visit_expr(other),
        }
        self.visit_arguments(&call.args);
    }

    fn visit_expr_method_call(&mut self, call: &'a ExprMethodCall) {
        self.visit_expr(&call.receiver);
        self.visit_arguments(&call.args);
    }

    fn visit_macro(&mut self, mac: &'a Macro) {
        self.mention_message |= mentions(mac.tokens.clone(), &self.scope.message);
    }
}

/// Whether the tokens contain the name of one of these parameters, also as `{name` in a format string.
pub(super) fn mentions(tokens: TokenStream, parameters: &[String]) -> bool {
    tokens.into_iter().any(|token| match token {
        TokenTree::Ident(name) => parameters.contains(&name.to_string()),
        TokenTree::Group(group) => mentions(group.stream(), parameters),
        TokenTree::Literal(literal) => {
            let text = literal.to_string();
            parameters.iter().any(|name| text.contains(&format!("{{{name}")))
        }
        TokenTree::Punct(_) => false,
    })
}
