//! Reports an `#[effect]` or `#[tx]` that is not on a parameter. rustc would only call it an unknown attribute.

use proc_macro2::TokenTree;
use quote::ToTokens as _;
use syn::parse::{ParseStream, Parser as _};
use syn::visit_mut::{self, VisitMut};
use syn::{Attribute, Expr, FnArg, Item, ItemFn, LocalInit, Meta, Signature, Stmt};

use crate::errors::Errors;
use crate::handler::effects::is_effect;
use crate::handler::transaction::{self, is_mark};
use crate::types::mutable_reference;

pub(crate) const EFFECT: &str = "`#[effect]` goes on a parameter of an `#[idempotent]` handler, because the call comes before the transaction; write `#[effect(via = \"STRIPE\", call = \"stripe.charge(key, order)\")] charge: Charge` among the handler's parameters";

const MARK: &str = "`#[tx]` goes on the handler's parameter that is its transaction, and only an alias needs it; write `#[tx] tx: &mut Db` among the parameters";

/// Reports and removes each `#[effect]` and `#[tx]` that is not on a parameter of the handler.
pub(super) fn take(handler: &mut ItemFn, errors: &mut Errors) {
    // Report a `#[tx]` on the function only if no parameter is a transaction. Otherwise it may be another crate's
    // macro.
    if !transaction::is_among(&handler.sig) {
        for mark in handler.attrs.extract_if(.., |attribute| is_mark(attribute)) {
            errors.at(mark.path(), MARK);
            // Move `#[tx]` to the first `&mut` parameter, where the user probably meant it. That avoids a second error
            // about a missing transaction.
            let alias = handler.sig.inputs.iter_mut().find_map(|input| match input {
                FnArg::Typed(input) if mutable_reference(&input.ty).is_some() => Some(input),
                _ => None,
            });
            if let Some(alias) = alias {
                alias.attrs.push(mark);
            }
        }
    }

    // Search the function's own attributes. They may belong to another crate, so with `in_item` set, only an
    // `#[effect]` that has our arguments is reported.
    let mut search = Search { errors, in_item: true };
    search.visit_attributes_mut(&mut handler.attrs);

    // Search `self` and the body, where every `#[effect]` or `#[tx]` is a mistake.
    search.in_item = false;
    if let Some(FnArg::Receiver(receiver)) = handler.sig.inputs.first_mut() {
        search.visit_attributes_mut(&mut receiver.attrs);
    }
    search.visit_block_mut(&mut handler.block);
}

/// A visitor that reports and removes misplaced attributes.
struct Search<'a> {
    errors: &'a mut Errors,
    /// Whether the visitor is on or inside an item. There, `#[effect]` or `#[tx]` may belong to another crate, so only
    /// an `#[effect]` with `via` or `call` is reported.
    in_item: bool,
}

impl Search<'_> {
    fn error(&self, attribute: &Attribute) -> Option<syn::Error> {
        let text = if is_effect(attribute) && (!self.in_item || has_our_arguments(attribute)) {
            EFFECT
        } else if is_mark(attribute) && !self.in_item {
            MARK
        } else {
            return None;
        };
        Some(syn::Error::new_spanned(attribute.path(), text))
    }

    /// Returns a `compile_error!` expression if one of the attributes is misplaced. It replaces the annotated
    /// expression, which may use the undefined variable `key`, and so prevents follow-up errors.
    fn replacement(&self, attributes: &[Attribute]) -> Option<Expr> {
        let error = attributes.iter().find_map(|attribute| self.error(attribute))?;
        Some(Expr::Verbatim(error.into_compile_error()))
    }
}

impl VisitMut for Search<'_> {
    fn visit_attributes_mut(&mut self, attributes: &mut Vec<Attribute>) {
        for attribute in std::mem::take(attributes) {
            match self.error(&attribute) {
                Some(error) => self.errors.push(error),
                None => attributes.push(attribute),
            }
        }
    }

    /// If a statement has a misplaced `#[effect]` or `#[tx]`, replaces its expression with a `compile_error!`. The
    /// expression may use variables that only an effect defines, such as `key`, and would cause further errors.
    fn visit_stmt_mut(&mut self, statement: &mut Stmt) {
        match statement {
            Stmt::Local(local) => {
                if let Some(error) = self.replacement(&local.attrs) {
                    // Keep the `let` with its other attributes and its `else`, so that its variables stay defined.
                    local.attrs.retain(|attribute| self.error(attribute).is_none());
                    let diverge = local.init.take().and_then(|init| init.diverge);
                    local.init = Some(LocalInit {
                        eq_token: syn::token::Eq::default(),
                        expr: Box::new(error),
                        diverge,
                    });
                }
            }
            Stmt::Expr(expression, _) => {
                if let Some(error) = self.replacement(&attributes_of(expression)) {
                    *expression = error;
                }
            }
            Stmt::Item(_) | Stmt::Macro(_) => {}
        }

        visit_mut::visit_stmt_mut(self, statement);
    }

    fn visit_item_mut(&mut self, item: &mut Item) {
        let outside = std::mem::replace(&mut self.in_item, true);
        visit_mut::visit_item_mut(self, item);
        self.in_item = outside;
    }

    /// Skips the signatures of nested functions, because they may be handlers with their own `#[effect]` parameters.
    fn visit_signature_mut(&mut self, _: &mut Signature) {}
}

fn has_our_arguments(attribute: &Attribute) -> bool {
    let is_ours = |token| matches!(token, TokenTree::Ident(name) if name == "via" || name == "call");
    matches!(&attribute.meta, Meta::List(list) if list.tokens.clone().into_iter().any(is_ours))
}

/// Returns the attributes in front of an expression. It parses the tokens again, because syn may attach those
/// attributes to a subexpression.
fn attributes_of(expression: &Expr) -> Vec<Attribute> {
    let leading = |input: ParseStream<'_>| {
        let attributes = Attribute::parse_outer(input);
        input.parse::<proc_macro2::TokenStream>().and(attributes)
    };
    leading.parse2(expression.to_token_stream()).unwrap_or_default()
}
