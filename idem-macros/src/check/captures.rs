//! Decides how the body's async block captures the handler's parameters.
//!
//! A parameter has to live until the transaction has ended, as it would in a hand-written function. A mutex's guard, for
//! example, must not be released before COMMIT. So the block has no `move`, and takes only what the body itself moves.
//!
//! Such a block borrows the other parameters with `&`, and is then only `Send` if they are `Sync`. To spare them that, the
//! block also borrows each of them with `&mut`. The attribute's own expressions may have made that impossible, by moving one of
//! its fields. The block then takes those of its fields that the body uses.

use quote::ToTokens as _;
use syn::visit::{self, Visit};
use syn::{Attribute, Expr, ExprField, FnArg, Ident, Item, Pat, PatType, ReceiverKind, ReturnType, Type};

use crate::args::Args;
use crate::check::mentions::{Mention, is_mentioned, mentions};
use crate::handler::Handler;
use crate::types::{Bindings, bare, bindings, is_guard};

/// How the body's async block gets the parameters.
pub(crate) enum Capture {
    /// The block borrows them, and must not move any, because it may run again.
    Shared,
    /// The block borrows these variables with `&mut`, and takes these fields.
    Exclusive {
        variables: Vec<Variable>,
        fields: Vec<ExprField>,
    },
    /// The block owns those that it uses. The body's value may borrow from a `&mut` among them, which it could not do
    /// through a second borrow.
    Move,
}

/// A variable that a parameter binds.
pub(crate) struct Variable {
    pub(crate) name: Ident,
    pub(crate) kind: Kind,
    /// The parameter's `#[cfg]` attributes.
    pub(crate) conditions: Vec<Attribute>,
    /// Whether it only points to its fields, so that none can be moved out of it.
    is_pointer: bool,
}

/// What a [`Variable`] needs before it can be borrowed with `&mut`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Nothing, since it is declared `mut`.
    Mutable,
    /// A second binding that is `mut`.
    Immutable,
    /// A `mut` in the signature, since `self` cannot be bound again.
    OwnedSelf,
    /// A reborrow, since it is `&mut self`.
    BorrowedSelf,
}

pub(crate) fn capture(handler: &Handler, args: &Args) -> Capture {
    if args.has("retries") || args.has("coalesce") {
        return Capture::Shared;
    }
    if result_borrows(&handler.item.sig.output) {
        return Capture::Move;
    }
    let mut variables = Vec::new();
    for input in handler.parameters() {
        match input {
            FnArg::Receiver(receiver) => {
                let kind = match &receiver.kind {
                    ReceiverKind::Reference(_, _, None) => continue,
                    ReceiverKind::Reference(..) => Kind::BorrowedSelf,
                    _ if receiver.mutability.is_some() => Kind::Mutable,
                    _ => Kind::OwnedSelf,
                };
                variables.push(Variable {
                    name: receiver.self_token.into(),
                    kind,
                    conditions: Vec::new(),
                    is_pointer: kind == Kind::BorrowedSelf,
                });
            }
            FnArg::Typed(input) => variables.extend(variables_of(input)),
        }
    }
    for effect in &handler.effects {
        variables.extend(variables_of(&effect.parameter));
    }
    variables.retain(|variable| is_mentioned(&handler.item.block, &variable.name));
    let (variables, others): (Vec<_>, Vec<_>) = variables
        .into_iter()
        .partition(|variable| can_be_borrowed(variable, handler, args));
    let others = others.iter().filter(|variable| !variable.is_pointer);
    let fields = others
        .flat_map(|variable| used_fields(&variable.name, handler))
        .collect();
    Capture::Exclusive { variables, fields }
}

fn result_borrows(output: &ReturnType) -> bool {
    let text = output.to_token_stream().to_string();
    text.replace("& 'static", "")
        .replace("'static", "")
        .contains(['&', '\''])
}

fn variables_of(input: &PatType) -> Vec<Variable> {
    // Whatever is behind a `&` has to be `Sync` anyway.
    if matches!(bare(&input.ty), Type::Reference(reference) if reference.mutability.is_none()) {
        return Vec::new();
    }
    let mut conditions = input.attrs.clone();
    conditions.retain(|attribute| attribute.path().is_ident("cfg"));

    let is_whole = matches!(*input.pat, Pat::Ident(_));
    let is_pointer = is_whole && (matches!(bare(&input.ty), Type::Reference(_)) || is_guard(&input.ty));

    let mut names = bindings(&input.pat);
    // Drop capitalised names, because syn parses a unit struct in a pattern as a binding.
    names.retain(|name| !name.ident.to_string().starts_with(char::is_uppercase));
    let variables = names.into_iter().map(|name| Variable {
        name: name.ident.clone(),
        kind: match (name.by_ref, name.mutability) {
            (None, Some(_)) => Kind::Mutable,
            _ => Kind::Immutable,
        },
        conditions: conditions.clone(),
        is_pointer,
    });
    variables.collect()
}

/// Whether all of this variable is certainly still there, and not borrowed, when the body starts.
fn can_be_borrowed(variable: &Variable, handler: &Handler, args: &Args) -> bool {
    let name = &variable.name;
    // These two expressions stay borrowed while the body runs.
    let mut borrowed = args.pool.iter().chain(&args.received);
    if borrowed.any(|expression| is_mentioned(expression, name)) {
        return false;
    }

    let mut before_body = mentions_before_body(name, handler, args);
    before_body.retain(|mention| match mention {
        Mention::ReadField => false,
        Mention::Field => !variable.is_pointer,
        Mention::Whole | Mention::Other => true,
    });
    if before_body.is_empty() {
        return true;
    }

    // An expression such as `event.id.unwrap()` may have moved the variable or a field of it. Only the body can show that
    // it has not: by using the whole variable, or any of it if no expression has taken a field alone.
    let has_all_fields = before_body.iter().all(|mention| *mention == Mention::Whole);
    let shows_whole = |mention| match mention {
        Mention::Whole => true,
        Mention::Field | Mention::ReadField => has_all_fields,
        Mention::Other => false,
    };
    !is_rebound(name, handler) && mentions(&handler.item.block, name).into_iter().any(shows_whole)
}

/// Whether the body has another variable of this name.
fn is_rebound(name: &Ident, handler: &Handler) -> bool {
    let mut rebound = Bindings::default();
    rebound.visit_block(&handler.item.block);
    rebound.0.iter().any(|binding| binding.ident == *name)
}

/// Returns the fields of this variable that the body uses, or none if some of them might not exist.
fn used_fields(name: &Ident, handler: &Handler) -> Vec<ExprField> {
    let body = &handler.item.block;
    let mut finder = FieldFinder {
        name,
        found: Vec::new(),
    };
    if !is_rebound(name, handler) && !is_mentioned(body, &Ident::new("cfg", name.span())) {
        finder.visit_block(body);
    }
    finder.found
}

/// A visitor that collects each longest path of fields that starts at a variable, such as `order.customer.id`.
struct FieldFinder<'a> {
    name: &'a Ident,
    found: Vec<ExprField>,
}

impl Visit<'_> for FieldFinder<'_> {
    fn visit_expr_field(&mut self, field: &ExprField) {
        if is_place(&field.base) && is_mentioned(&field.base, self.name) {
            self.found.push(field.clone());
        } else {
            visit::visit_expr_field(self, field);
        }
    }

    /// Skips nested items, which cannot see the variable.
    fn visit_item(&mut self, _: &Item) {}
}

/// Returns the mentions that may move something, in the expressions that are evaluated before the body.
fn mentions_before_body(name: &Ident, handler: &Handler, args: &Args) -> Vec<Mention> {
    let of_message = [
        args.key.as_ref().map(|key| &key.expression),
        args.business_key.as_ref(),
        args.fingerprint.as_ref(),
        args.version.as_ref(),
        args.gapless.as_ref(),
        args.time.as_ref().map(|time| &time.expression),
    ];
    let mut expressions: Vec<&Expr> = of_message.into_iter().flatten().flat_map(computed_parts).collect();
    for effect in &handler.effects {
        let args = &effect.args;
        expressions.extend(
            [&args.request, &args.read, &args.call, &args.find]
                .into_iter()
                .flatten(),
        );
    }
    let found = expressions
        .into_iter()
        .flat_map(|expression| mentions(expression, name));
    found.collect()
}

/// Returns the parts of a key that are more than a variable or its field. The expansion only borrows the others.
fn computed_parts(expression: &Expr) -> Vec<&Expr> {
    match expression {
        Expr::Tuple(tuple) => tuple.elems.iter().flat_map(computed_parts).collect(),
        Expr::Paren(paren) => computed_parts(&paren.expr),
        Expr::Group(group) => computed_parts(&group.expr),
        Expr::Reference(reference) if is_place(&reference.expr) => Vec::new(),
        _ if is_place(expression) => Vec::new(),
        _ => vec![expression],
    }
}

/// Whether the expression is a variable, or a field of one.
pub(super) fn is_place(expression: &Expr) -> bool {
    match expression {
        Expr::Path(_) => true,
        Expr::Field(field) => is_place(&field.base),
        _ => false,
    }
}
