//! Finds the places where a body may reach a pool through its parameters, and where it consumes a parameter.
//!
//! A body that only reads through such a pool says so with `allow_pool`.
//!
//! The expansion repeats each suspect expression outside the body, where the type checker examines it. That copy must
//! always compile. So this skips a name that the body may have rebound, and code under an attribute such as `cfg`.

use std::collections::HashMap;

use proc_macro2::{Span, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::punctuated::Punctuated;
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{
    Attribute, Block, Expr, ExprAwait, ExprCall, ExprMethodCall, FnArg, Item, Local, Macro, Member, Pat, PatIdent,
    Stmt, Token, UnOp,
};

use crate::handler::{Effect, Handler, Transaction};
use crate::types::{bindings, is_orm_pool, text};

/// The methods of sqlx's queries that take an executor.
const OF_SQLX: [&str; 4] = ["execute", "fetch_all", "fetch_one", "fetch_optional"];

/// The methods of SeaORM that write through the connection that they take.
const OF_SEA_ORM: [&str; 5] = ["delete", "exec", "insert", "save", "update"];

/// The methods of a pool that take no connection.
const GAUGES: [&str; 7] = [
    "close_event",
    "connect_options",
    "get_database_backend",
    "is_closed",
    "num_idle",
    "options",
    "size",
];

/// Common methods of `Option` and `Result`. Their receiver is no pool, and its type may depend on what follows.
const OF_WRAPPERS: [&str; 5] = ["context", "expect", "map", "ok", "unwrap"];

/// An expression in the body that is, or may be, a pool.
pub(crate) enum Suspect {
    /// The syntax alone shows that the expression is a pool.
    Evident(Span),
    /// A parameter or one of its fields. Only its type can show whether it is a pool, so the expansion leaves that to
    /// the type checker.
    Place(TokenStream, Span),
    /// A call such as `state.db()` on a parameter or one of its fields, which is left to the type checker too.
    Getter(TokenStream, Span),
}

/// Finds the expressions in the handler's body that may be pools.
pub(crate) fn suspects(handler: &Handler) -> Vec<Suspect> {
    let mut finder = finder(handler.parameters());
    finder.transaction = handler.transaction.as_ref().and_then(Transaction::name);
    finder.visit_block(&handler.item.block);
    if finder.has_own_traits {
        finder.found.retain(|suspect| !matches!(suspect, Suspect::Getter(..)));
    }
    finder.found
}

/// Finds the parameters, the results of effects, and their fields that `code` evidently passes on by value.
pub(crate) fn consumed(handler: &Handler, effects: &[Effect], code: &Block) -> Vec<Expr> {
    let effects: Vec<FnArg> = effects
        .iter()
        .map(|effect| FnArg::Typed(effect.parameter.clone()))
        .collect();
    let mut finder = finder(handler.parameters().chain(&effects));
    finder.visit_block(code);
    finder.consumed
}

/// Creates a visitor that tracks the variables which these parameters bind.
fn finder<'a>(parameters: impl Iterator<Item = &'a FnArg>) -> Finder {
    let mut finder = Finder::default();
    for input in parameters {
        match input {
            FnArg::Receiver(_) => drop(finder.names.insert("self".to_owned(), false)),
            FnArg::Typed(input) => {
                let mut names = bindings(&input.pat);
                // Drop capitalised names, because syn parses a unit struct in a pattern as a binding.
                names.retain(|name| !name.ident.to_string().starts_with(char::is_uppercase));
                let is_pool = names.len() == 1 && is_orm_pool(&input.ty);
                finder
                    .names
                    .extend(names.iter().map(|name| (name.ident.to_string(), is_pool)));
            }
        }
    }
    finder
}

/// A visitor that collects the suspected pools and the consumed parameters of a body.
#[derive(Default)]
struct Finder {
    /// The names that still refer to parameters at this point in the body. The value is `true` if the parameter's type
    /// is SeaORM's pool.
    names: HashMap<String, bool>,
    /// The variables that a `let` has taken out of a parameter, each with the field that it stands for: `self.pool` for
    /// the `pool` in `let Self { pool, .. } = self`.
    fields: HashMap<String, TokenStream>,
    /// The name of the transaction parameter.
    transaction: Option<String>,
    /// Whether the current statement has an attribute, which may remove it from the build.
    is_under_attribute: bool,
    /// Whether the body may bring a trait into scope, whose methods cannot be called outside it.
    has_own_traits: bool,
    /// Whether the current expression may get its type from a `let` around it.
    is_in_typed_let: bool,
    found: Vec<Suspect>,
    consumed: Vec<Expr>,
}

impl Finder {
    fn report(&mut self, suspect: Suspect) {
        if !self.is_under_attribute {
            self.found.push(suspect);
        }
    }

    fn report_getter(&mut self, call: &ExprMethodCall) {
        self.report(Suspect::Getter(call.to_token_stream(), call.method.span()));
    }

    fn consume<'a>(&mut self, values: impl IntoIterator<Item = &'a Expr>) {
        for value in values {
            if self.place(value).is_some() && !self.is_under_attribute {
                self.consumed.push(value.clone());
            }
        }
    }

    /// Returns `None` unless the expression is a parameter or one of its fields. Otherwise returns whether its declared
    /// type shows that it is a pool.
    fn place(&self, expression: &Expr) -> Option<bool> {
        match expression {
            Expr::Path(path) if path.attrs.is_empty() => self.names.get(&path.path.get_ident()?.to_string()).copied(),
            Expr::Field(field) if field.attrs.is_empty() => {
                Some(self.place(&field.base)? && matches!(field.member, Member::Unnamed(_)))
            }
            _ => None,
        }
    }

    /// If the expression is one of [`fields`](Self::fields) or a part of one, returns it as a field of its parameter.
    fn taken_field(&self, expression: &Expr) -> Option<TokenStream> {
        match expression {
            Expr::Path(path) if path.attrs.is_empty() => self.fields.get(&path.path.get_ident()?.to_string()).cloned(),
            Expr::Field(field) if field.attrs.is_empty() => {
                let base = self.taken_field(&field.base)?;
                let member = &field.member;
                Some(quote!(#base.#member))
            }
            _ => None,
        }
    }

    /// Returns the parameter or the field that a `let` matches its pattern against.
    fn matched_place(&self, value: &Expr) -> Option<TokenStream> {
        match value {
            Expr::Reference(reference) => self.matched_place(&reference.expr),
            // Keep a parameter's `*`, because a wrapper and its target may have fields of the same name.
            Expr::Unary(_) if self.place(without_derefs(value)).is_some() => Some(quote!((#value))),
            _ if self.place(value).is_some() => Some(value.to_token_stream()),
            _ => self.taken_field(without_derefs(value)),
        }
    }

    /// Tracks the variables of a struct's pattern that matches `place`. A longer path may name an enum's variant, whose
    /// fields the expansion could not reach.
    fn take_fields(&mut self, pattern: &Pat, place: &TokenStream) {
        let Pat::Struct(pattern) = pattern else { return };
        if pattern.path.segments.len() > 1 {
            return;
        }
        for field in pattern.fields.iter().filter(|field| field.attrs.is_empty()) {
            let member = &field.member;
            let place = quote!(#place.#member);
            match &*field.pat {
                Pat::Ident(binding) => drop(self.fields.insert(binding.ident.to_string(), place)),
                inner => self.take_fields(inner, &place),
            }
        }
    }

    /// Whether the syntax alone shows that a call's argument is a pool, as in `query.execute(state.pool())`. For a
    /// parameter or one of its fields (a `place`), the expansion asks the type checker instead, but it cannot do that
    /// for other expressions.
    fn takes_pool(&self, call: &ExprMethodCall, argument: &Expr) -> bool {
        // `OF_SQLX` and `OF_SEA_ORM` list the methods of those libraries that take a connection or a pool.
        let is_of = |methods: &[&str]| methods.iter().any(|method| call.method == method);
        match argument {
            // Do not take `&tx` for a pool. It is a mistake for `&mut *tx`, which rustc explains by itself.
            Expr::Reference(reference) if self.transaction == Some(text(&reference.expr)) => false,
            // In `query.execute(&x)`, `x` must be a pool, because sqlx's other executors are passed as `&mut`.
            Expr::Reference(reference) => {
                reference.mutability.is_none()
                    && self.place(&reference.expr).is_none()
                    && is_of(&OF_SQLX)
                    && is_query(&call.receiver)
            }
            // Recognize a getter on a parameter by its name, as in `state.db()` or `self.read_pool()`.
            Expr::MethodCall(getter) => {
                let name = getter.method.to_string();
                matches!(name.rsplit('_').next(), Some("db" | "pool"))
                    && self.place(&getter.receiver).is_some()
                    && (is_of(&OF_SQLX) || is_of(&OF_SEA_ORM))
            }
            _ => false,
        }
    }

    /// Whether this looks like a getter of a pool. Other calls are not repeated outside the body, because the type of one
    /// such as `n.into()` depends on where it stands.
    fn is_getter(&self, call: &ExprMethodCall) -> bool {
        let name = call.method.to_string();
        (name.ends_with("db") || name.ends_with("pool"))
            && call.args.is_empty()
            && call.turbofish.is_none()
            && self.place(&call.receiver).is_some()
    }

    /// Stops tracking each name that these tokens could rebind. A name before a dot is kept, because that is a use and
    /// not a binding.
    fn forget(&mut self, tokens: TokenStream) {
        let mut tokens = tokens.into_iter().peekable();
        while let Some(token) = tokens.next() {
            let is_used = matches!(tokens.peek(), Some(TokenTree::Punct(next)) if next.as_char() == '.');
            match token {
                TokenTree::Group(group) => self.forget(group.stream()),
                TokenTree::Ident(name) if !is_used && name != "self" => {
                    self.names.remove(&name.to_string());
                    self.fields.remove(&name.to_string());
                }
                _ => {}
            }
        }
    }
}

fn without_derefs(expression: &Expr) -> &Expr {
    match expression {
        Expr::Unary(unary) if matches!(unary.op, UnOp::Deref(_)) => without_derefs(&unary.expr),
        other => other,
    }
}

/// Whether the call only asks a pool about itself, as `self.pool.size()` does.
pub(super) fn reads_gauge(call: &ExprMethodCall) -> bool {
    GAUGES.iter().any(|name| call.method == name) && call.args.is_empty()
}

/// Whether this calls `Inbox::new` or `Queue::new`.
fn creates_inbox(call: &ExprCall) -> bool {
    let Expr::Path(function) = &*call.func else {
        return false;
    };
    let mut names = function.path.segments.iter().rev().map(|segment| &segment.ident);
    names.next().is_some_and(|name| name == "new")
        && names.next().is_some_and(|name| name == "Inbox" || name == "Queue")
}

/// Whether a chain of calls starts with one of sqlx's functions or macros that make a query.
fn is_query(expression: &Expr) -> bool {
    let path = match expression {
        Expr::MethodCall(call) => return is_query(&call.receiver),
        Expr::Macro(call) => &call.mac.path,
        Expr::Call(call) => match &*call.func {
            Expr::Path(function) => &function.path,
            _ => return false,
        },
        _ => return false,
    };
    let starts = ["sqlx", "query", "query_as", "query_scalar", "raw_sql"];
    path.segments
        .first()
        .is_some_and(|first| starts.iter().any(|name| first.ident == name))
}

impl Visit<'_> for Finder {
    /// Visits an expression in the handler's body. Records a parameter or one of its fields as a possible pool, and
    /// records the parameters that are passed on by value.
    fn visit_expr(&mut self, expression: &Expr) {
        if let Some(field) = self.taken_field(expression) {
            return self.report(Suspect::Place(field, expression.span()));
        }

        // `place` returns `Some` for a parameter or one of its fields, with `true` if its declared type is a pool.
        let Some(is_evident) = self.place(expression) else {
            // This is some other expression, so search inside it.
            match expression {
                // Skip `unsafe` blocks: they may read a field of a union, which the expansion could not repeat in safe
                // code.
                Expr::Unsafe(_) => {}
                // These expressions open a scope, so restore the tracked names when it ends.
                Expr::Block(_)
                | Expr::Closure(_)
                | Expr::ForLoop(_)
                | Expr::If(_)
                | Expr::Macro(_)
                | Expr::Match(_) => {
                    let names = self.names.clone();
                    let fields = self.fields.clone();
                    visit::visit_expr(self, expression);
                    self.names = names;
                    self.fields = fields;
                }
                _ => visit::visit_expr(self, expression),
            }

            // These expressions take their operands by value. Record the parameters among them, because a body that may
            // run again must not move them.
            return match expression {
                Expr::Call(call) => self.consume(&call.args),
                Expr::MethodCall(call) => self.consume(&call.args),
                Expr::Struct(literal) => self.consume(literal.fields.iter().map(|field| &field.expr)),
                Expr::Tuple(tuple) => self.consume(&tuple.elems),
                Expr::ForLoop(for_loop) => self.consume([&*for_loop.expr]),
                _ => {}
            };
        };

        // This is a parameter or one of its fields. Unless it is evidently a pool, keep its tokens, so that the
        // expansion can let the type checker decide.
        let span = match expression {
            Expr::Field(field) => field.member.span(),
            name => name.span(),
        };
        self.report(if is_evident {
            Suspect::Evident(span)
        } else {
            Suspect::Place(expression.to_token_stream(), span)
        });
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        // Do not visit the argument of `.bind(..)`. It is a value for a query and not a pool, and a type check for each
        // one would bloat the expansion.
        if call.method == "bind" && call.attrs.is_empty() {
            return self.visit_expr(&call.receiver);
        }
        if reads_gauge(call) {
            return;
        }
        let name = call.method.to_string();
        match &*call.receiver {
            // A method's receiver has no expected type, so any getter can be repeated there.
            Expr::MethodCall(getter) if self.is_getter(getter) && call.attrs.is_empty() => {
                visit::visit_expr_method_call(self, getter);
                if !OF_WRAPPERS.iter().any(|start| name.starts_with(start)) {
                    self.report_getter(getter);
                }
                for argument in &call.args {
                    self.visit_expr(argument);
                }
            }
            _ => visit::visit_expr_method_call(self, call),
        }

        // Elsewhere, a call such as `status.to_db()` may need its expected type, so only the usual names count.
        let is_usual = name == "db" || name == "pool" || name.ends_with("_pool");
        if self.is_getter(call) && is_usual && !self.is_in_typed_let {
            self.report_getter(call);
        }
    }

    fn visit_expr_call(&mut self, call: &ExprCall) {
        // An inbox writes through the transaction that `send` gets, and not through its pool.
        if !creates_inbox(call) {
            visit::visit_expr_call(self, call);
        }
    }

    fn visit_expr_await(&mut self, awaited: &ExprAwait) {
        let earlier = self.found.len();
        // The type of a `let` is that of the future's output, which says nothing about the call's arguments.
        let outside = std::mem::take(&mut self.is_in_typed_let);
        match &*awaited.base {
            // A getter that is awaited returns a future, and not a pool.
            Expr::MethodCall(getter) if self.is_getter(getter) => visit::visit_expr_method_call(self, getter),
            _ => visit::visit_expr_await(self, awaited),
        }
        self.is_in_typed_let = outside;
        if let Expr::MethodCall(call) = &*awaited.base
            && call.args.len() == 1
            && self.takes_pool(call, &call.args[0])
        {
            // Do not report this call's argument twice, if it is a getter or a field from a pattern.
            let is_field = matches!(&call.args[0], Expr::Reference(to) if self.taken_field(&to.expr).is_some());
            if is_field && self.found.len() > earlier || matches!(self.found[earlier..], [.., Suspect::Getter(..)]) {
                self.found.pop();
            }
            self.report(Suspect::Evident(call.method.span()));
        }
    }

    /// Forgets the fields that were taken in the block when it ends.
    fn visit_block(&mut self, block: &Block) {
        let outside = self.fields.clone();
        visit::visit_block(self, block);
        self.fields = outside;
    }

    fn visit_stmt(&mut self, statement: &Stmt) {
        let outside = self.is_under_attribute;
        visit::visit_stmt(self, statement);
        self.is_under_attribute = outside;
    }

    fn visit_attribute(&mut self, _: &Attribute) {
        self.is_under_attribute = true;
    }

    /// Visits the value before the pattern, so that in `let db = db.clone()`, the right side still counts as the
    /// parameter.
    fn visit_local(&mut self, local: &Local) {
        self.is_under_attribute |= !local.attrs.is_empty();
        if let Some(init) = &local.init {
            let outside = std::mem::replace(&mut self.is_in_typed_let, matches!(local.pat, Pat::Type(_)));
            self.visit_local_init(init);
            self.is_in_typed_let = outside;
            if matches!(&local.pat, Pat::Ident(name) if name.by_ref.is_none() && name.subpat.is_none()) {
                self.consume([&*init.expr]);
            }
        }

        // A pattern with an `else` matches an enum.
        let init = local.init.as_ref().filter(|init| init.diverge.is_none());
        let place = init.and_then(|init| self.matched_place(&init.expr));
        self.visit_pat(&local.pat);
        if let Some(place) = place
            && !self.is_under_attribute
        {
            self.take_fields(&local.pat, &place);
        }
    }

    fn visit_pat_ident(&mut self, binding: &PatIdent) {
        self.forget(binding.to_token_stream());
    }

    fn visit_macro(&mut self, call: &Macro) {
        let is_join = call
            .path
            .segments
            .last()
            .is_some_and(|name| name.ident == "join" || name.ident == "try_join");
        if is_join && let Ok(futures) = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated) {
            for future in &futures {
                self.visit_expr(future);
            }
        } else {
            // We cannot see what any other macro does, and it may rebind the names that are passed to it. So stop
            // treating those names as parameters.
            self.forget(call.tokens.clone());
        }
    }

    fn visit_item(&mut self, item: &Item) {
        self.has_own_traits |= matches!(item, Item::Use(_) | Item::Trait(_));
        self.forget(item.to_token_stream());
    }
}
