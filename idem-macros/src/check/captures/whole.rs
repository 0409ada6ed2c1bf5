//! Finds out whether a variable is still whole when the body starts. One of the attribute's expressions, such as
//! `key = "event.id.unwrap()"`, may have moved it or one of its fields, and a macro cannot tell a move from a copy.

use proc_macro2::TokenStream;
use syn::punctuated::Punctuated;
use syn::visit_mut::{self, VisitMut};
use syn::{Block, Expr, Ident, Macro, Stmt, Token};

use crate::args::Args;
use crate::check::captures::macros::is_well_known;
use crate::check::mentions::{Mention, is_mentioned, mentions};
use crate::check::variables::{Kind, Variable, is_place, is_rebound};
use crate::handler::Handler;

/// What the attribute's expressions have left of a variable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remains {
    /// Certainly all of it.
    Whole,
    /// Either all of it or nothing.
    WholeOrNothing,
    /// Perhaps only some of its fields.
    SomeFields,
}

pub(super) fn remains(variable: &Variable, handler: &Handler, args: &Args) -> Remains {
    let name = &variable.name;
    let mut moves = mentions_before_body(name, handler, args);
    moves.retain(|mention| match mention {
        Mention::ReadField => false,
        Mention::Field => !matches!(variable.kind, Kind::MutableReference | Kind::Pointer),
        // A method call only reborrows a reference.
        Mention::Whole => variable.kind != Kind::MutableReference,
        Mention::Other => true,
    });
    if moves.is_empty() {
        return Remains::Whole;
    }
    let in_doubt = if moves.iter().all(|mention| *mention == Mention::Whole) {
        Remains::WholeOrNothing
    } else {
        Remains::SomeFields
    };

    // Only the body can show that nothing was moved, with a use that would otherwise not compile.
    let shows_whole = |mention| match mention {
        Mention::Whole => true,
        Mention::Field | Mention::ReadField => in_doubt == Remains::WholeOrNothing,
        Mention::Other => false,
    };
    let mut body = (*handler.item.block).clone();
    AmbiguousUses { name }.visit_block_mut(&mut body);
    if !is_rebound(&body, name) && mentions(&body, name).into_iter().any(shows_whole) {
        return Remains::Whole;
    }
    in_doubt
}

/// A visitor that removes the code in which the name proves nothing.
struct AmbiguousUses<'a> {
    name: &'a Ident,
}

impl VisitMut for AmbiguousUses<'_> {
    /// Removes the statements that may be missing from the build, and those after a macro that may declare the name.
    fn visit_block_mut(&mut self, block: &mut Block) {
        let may_declare = |statement: &Stmt| matches!(statement, Stmt::Macro(call) if !is_well_known(&call.mac) && mentions(call, self.name).contains(&Mention::Other));
        if let Some(index) = block.stmts.iter().position(may_declare) {
            block.stmts.truncate(index);
        }
        visit_mut::visit_block_mut(self, block);
        let cfg = Ident::new("cfg", self.name.span());
        block.stmts.retain(|statement| !is_mentioned(statement, &cfg));
    }

    /// Empties a macro in which the name may be a new variable, or a label as in `debug!(order.state = 1)`.
    fn visit_macro_mut(&mut self, call: &mut Macro) {
        let has_label = call.tokens.clone().into_iter().any(|token| token.to_string() == "=");
        if has_label || mentions(&call.tokens, self.name).contains(&Mention::Other) {
            call.tokens = TokenStream::new();
        }
    }
}

/// Returns the mentions that may move something, in the expressions that are evaluated before the body.
fn mentions_before_body(name: &Ident, handler: &Handler, args: &Args) -> Vec<Mention> {
    let of_message = [
        args.key.as_ref().map(|key| &key.expression),
        args.business_key.as_ref(),
        args.fingerprint.as_ref(),
        args.version.as_ref(),
        args.gapless.as_ref(),
        args.pool.as_ref(),
        args.received.as_ref(),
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
        Expr::Macro(call) if formats_places(&call.mac) => Vec::new(),
        _ if is_place(expression) => Vec::new(),
        _ => vec![expression],
    }
}

/// Whether this is a `format!` of variables and fields, which it only borrows.
fn formats_places(call: &Macro) -> bool {
    let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
    call.path.is_ident("format") && arguments.is_ok_and(|arguments| arguments.iter().skip(1).all(is_place))
}
