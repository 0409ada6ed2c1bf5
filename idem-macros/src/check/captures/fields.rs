//! Finds the fields of a variable that the body uses.

use syn::visit::{self, Visit};
use syn::{Block, Expr, ExprField, Ident, Item};

use crate::check::mentions::{is_mentioned, mentions};
use crate::check::variables::{is_place, is_rebound};
use crate::types::text;

#[derive(Default)]
pub(super) struct UsedFields {
    /// Each longest path of fields, such as `order.customer.id`.
    pub(super) fields: Vec<ExprField>,
    /// Whether the body has no other use of the variable, such as one in a macro.
    pub(super) is_complete: bool,
}

/// Returns the fields of this variable that the body uses, or none if some of them might not exist.
pub(super) fn used(body: &Block, name: &Ident) -> UsedFields {
    if is_rebound(body, name) || is_mentioned(body, &Ident::new("cfg", name.span())) {
        return UsedFields::default();
    }
    let mut finder = FieldFinder {
        name,
        found: Vec::new(),
    };
    finder.visit_block(body);
    UsedFields {
        is_complete: finder.found.len() == mentions(body, name).len(),
        fields: finder.found,
    }
}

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

/// Whether the body assigns to a field of this variable, borrows one with `&mut`, or takes its value.
pub(super) fn is_written(body: &Block, name: &Ident) -> bool {
    let mut finder = WriteFinder { name, is_found: false };
    finder.visit_block(body);
    finder.is_found
}

struct WriteFinder<'a> {
    name: &'a Ident,
    is_found: bool,
}

impl Visit<'_> for WriteFinder<'_> {
    fn visit_expr(&mut self, expression: &Expr) {
        const ASSIGNING: [&str; 10] = ["+=", "-=", "*=", "/=", "%=", "^=", "&=", "|=", "<<=", ">>="];

        visit::visit_expr(self, expression);
        let target = match expression {
            Expr::Assign(assignment) => &assignment.left,
            Expr::Binary(binary) if ASSIGNING.contains(&text(binary.op).as_str()) => &binary.left,
            Expr::Reference(reference) if reference.mutability.is_some() => &reference.expr,
            Expr::MethodCall(call) if call.method == "take" || call.method == "replace" => &call.receiver,
            _ => return,
        };
        self.is_found |= matches!(**target, Expr::Field(_)) && is_mentioned(target, self.name);
    }
}
