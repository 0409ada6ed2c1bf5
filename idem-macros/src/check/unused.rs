//! Refuses a body that never uses its transaction, such as one that writes through a repository with its own pool.

use syn::visit::{self, Visit};
use syn::{Attribute, Block, Expr, Ident, Macro};

use crate::check::mentions::is_mentioned;
use crate::check::variables::may_use;
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::{bindings, is_capitalised};

pub(super) fn check(handler: &Handler, errors: &mut Errors) {
    let Some(transaction) = &handler.transaction else {
        return;
    };
    let Some(binding) = bindings(&transaction.pattern).pop() else {
        return;
    };
    let name = &binding.ident;
    let mut attrs = transaction.attrs.iter().chain(&handler.item.attrs);
    let is_meant = name.to_string().starts_with('_') || attrs.any(|attribute| allows_unused(attribute, name));
    let body = &handler.item.block;
    // A handler with an effect may have nothing to write. A misplaced effect has left an error in the body.
    let has_effect = !handler.effects.is_empty() || is_mentioned(body, &Ident::new("compile_error", name.span()));
    if is_meant || has_effect || may_use(body, name) || is_stub(body) {
        return;
    }
    errors.at(name, format!(
        "the body never uses `{name}`, so nothing in it is covered by the transaction, and a redelivery can repeat what it does; pass `{name}` to the code that writes, or call it `_{name}` if a repetition does no harm"
    ));
}

fn allows_unused(attribute: &Attribute, name: &Ident) -> bool {
    let names = |lint| is_mentioned(attribute, &Ident::new(lint, name.span()));
    (attribute.path().is_ident("allow") || attribute.path().is_ident("expect"))
        && (names("unused") || names("unused_variables"))
}

/// Whether the body calls nothing, and so has no work that could be repeated.
fn is_stub(body: &Block) -> bool {
    let mut finder = CallFinder { is_found: false };
    finder.visit_block(body);
    !finder.is_found
}

struct CallFinder {
    is_found: bool,
}

impl Visit<'_> for CallFinder {
    fn visit_expr(&mut self, expression: &Expr) {
        visit::visit_expr(self, expression);
        self.is_found |= match expression {
            // A capitalised name is a constructor, such as `Ok`.
            Expr::Call(call) => !matches!(&*call.func, Expr::Path(function) if is_capitalised(&function.path)),
            Expr::Await(_) | Expr::MethodCall(_) => true,
            _ => false,
        };
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.is_found |= !call.path.is_ident("todo") && !call.path.is_ident("unimplemented");
    }
}
