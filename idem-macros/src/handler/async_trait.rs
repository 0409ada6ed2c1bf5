//! Turns a method that `#[async_trait]` has rewritten back into the `async fn` that the user wrote. That attribute stands
//! on the `impl` or the trait, so it always runs first. The checks and the normal form then see the user's own code.
//!
//! ```text
//! fn handle<'life0, 'async_trait>(&'life0 self, __arg1: Json<Order>) -> Pin<Box<dyn Future<Output = R> + 'async_trait>> {
//!     Box::pin(async move {
//!         if let Some(__ret) = None::<R> { return __ret; }
//!         let __self = self;
//!         let Json(order) = { let __arg1 = __arg1; __arg1 };
//!         let __ret: R = { /* the body, with `__self` for `self` */ };
//!         __ret
//!     })
//! }
//! ```

use proc_macro2::{Group, TokenStream, TokenTree};
use syn::visit_mut::{self, VisitMut};
use syn::{
    Block, Expr, FnArg, Ident, Item, ItemFn, Local, Pat, ReceiverKind, ReturnType, Signature, Stmt, Token, Type,
    TypeParamBound,
};

use crate::types::{bindings, boxed_future, future_output, text};

/// What it takes to print the method in the form that its trait declares.
pub(crate) struct AsyncTrait {
    /// The bounds of the boxed future other than `Future`, such as `Send`.
    pub(crate) bounds: Vec<TypeParamBound>,
}

/// Restores the method, except that its lifetimes keep their new names. Returns `None` for any other function.
pub(super) fn restore(function: &mut ItemFn) -> Option<AsyncTrait> {
    let signature = &mut function.sig;
    let mut lifetimes = signature.generics.lifetimes();
    lifetimes.find(|declared| declared.lifetime.ident == "async_trait")?;
    let ReturnType::Type(_, returned) = &mut signature.output else {
        return None;
    };
    let future = boxed_future(returned)?;
    let output: Type = future_output(&future.bounds)?.clone();
    let bounds = future.bounds.iter().skip(1).cloned().collect();
    let mut block = pinned_block(&function.block)?.clone();

    **returned = output;
    signature.asyncness = Some(Token![async](signature.fn_token.span));
    Restorer { signature }.visit_block_mut(&mut block);

    // If another attribute has wrapped the body since, as `#[instrument]` does, its code becomes part of the body.
    *function.block = block.stmts.iter().find_map(body_in).unwrap_or(&block).clone();
    Some(AsyncTrait { bounds })
}

/// Returns the inner block of `{ Box::pin(async move { .. }) }`.
fn pinned_block(block: &Block) -> Option<&Block> {
    let [Stmt::Expr(Expr::Call(pin), None)] = block.stmts.as_slice() else {
        return None;
    };
    match pin.args.first()? {
        Expr::Async(future) => Some(&future.block),
        _ => None,
    }
}

/// Returns the block of `let __ret: R = { .. };`.
fn body_in(statement: &Stmt) -> Option<&Block> {
    let Stmt::Local(local) = statement else { return None };
    match (&local.pat, &*local.init.as_ref()?.expr) {
        (Pat::Type(typed), Expr::Block(body)) if text(&typed.pat) == "__ret" => Some(&body.block),
        _ => None,
    }
}

/// A visitor that finds the block around the user's body, and moves its patterns back into the signature.
struct Restorer<'a> {
    signature: &'a mut Signature,
}

impl Restorer<'_> {
    /// Gives the parameter from which this `let` takes its value the pattern of that `let`.
    fn restore_pattern(&mut self, local: &Local) {
        let Some(init) = &local.init else { return };
        let parameter = match &*init.expr {
            Expr::Block(value) => text(value.block.stmts.last()),
            value => text(value),
        };
        for input in &mut self.signature.inputs {
            match input {
                FnArg::Receiver(receiver) => {
                    if parameter == "self" && !matches!(receiver.kind, ReceiverKind::Reference(..)) {
                        receiver.mutability = bindings(&local.pat).pop().and_then(|name| name.mutability);
                    }
                }
                FnArg::Typed(typed) => {
                    if bindings(&typed.pat).iter().any(|name| name.ident == parameter) {
                        *typed.pat = local.pat.clone();
                    }
                }
            }
        }
    }
}

impl VisitMut for Restorer<'_> {
    fn visit_block_mut(&mut self, block: &mut Block) {
        let Some(body) = block.stmts.iter().position(|statement| body_in(statement).is_some()) else {
            return visit_mut::visit_block_mut(self, block);
        };
        let is_let = |statement: &mut Stmt| matches!(statement, Stmt::Local(_));
        for statement in block.stmts.extract_if(..body, is_let) {
            if let Stmt::Local(local) = statement {
                self.restore_pattern(&local);
            }
        }
        SelfRestorer.visit_block_mut(block);
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}

/// A visitor that renames `__self` to `self`.
struct SelfRestorer;

impl VisitMut for SelfRestorer {
    fn visit_ident_mut(&mut self, name: &mut Ident) {
        if name == "__self" {
            *name = Ident::new("self", name.span());
        }
    }

    fn visit_token_stream_mut(&mut self, tokens: &mut TokenStream) {
        let mut restored: Vec<TokenTree> = tokens.clone().into_iter().collect();
        for token in &mut restored {
            match token {
                TokenTree::Ident(name) => self.visit_ident_mut(name),
                TokenTree::Group(group) => {
                    let span = group.span();
                    let mut inner = group.stream();
                    self.visit_token_stream_mut(&mut inner);
                    *group = Group::new(group.delimiter(), inner);
                    group.set_span(span);
                }
                TokenTree::Literal(_) | TokenTree::Punct(_) => {}
            }
        }
        *tokens = restored.into_iter().collect();
    }
}
