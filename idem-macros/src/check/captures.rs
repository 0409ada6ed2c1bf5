//! Decides how the async block of a body that runs once captures the handler's parameters.
//!
//! A parameter has to live until COMMIT, as it would in a hand-written function, because it may be a mutex's guard. The
//! block itself commits, so that holds for whatever it takes, unless a macro hides a `return`. What it only borrows
//! survives that too, so it borrows where it can. It does so with `&mut`, because with `&`, the handler would only be
//! `Send` if its parameters were `Sync`.
//!
//! A variable cannot be borrowed if the attribute's own expressions may have moved a part of it. The block then takes the
//! fields that the body uses. If the macro cannot see all of those, it leaves the choice to rustc, with `async move`.
//!
//! `tests/compat/shapes` compares the outcome with the plain function.

use quote::ToTokens as _;
use syn::{Block, ExprField, FnArg, ReturnType};

use crate::args::Args;
use crate::check::mentions::{Mention, mentions};
use crate::check::variables::{self, Kind, Variable};
use crate::handler::Handler;

mod fields;
mod macros;
mod whole;

use crate::check::captures::whole::Remains;

/// How the body's async block gets the parameters.
#[derive(Default)]
pub(crate) struct Capture {
    /// Whether the block is `async move`.
    pub(crate) is_move: bool,
    /// The variables that the block captures whole: by value if it is `async move`, and otherwise with `&mut`.
    pub(crate) variables: Vec<Variable>,
    /// The fields that the block takes from the other variables.
    pub(crate) fields: Vec<ExprField>,
}

pub(crate) fn capture(handler: &Handler, args: &Args) -> Capture {
    let mut capture = Capture::default();
    // The body's value may borrow from a `&mut` parameter, which it could not do through a second borrow.
    if result_borrows(&handler.item.sig.output) {
        capture.is_move = true;
        return capture;
    }

    let body = &handler.item.block;
    let mut has_unseen_use = false;
    let mut may_move = true;
    for variable in captured_variables(handler) {
        let remains = whole::remains(&variable, handler, args);
        may_move &= !is_harmed_by_move(&variable, remains, body);
        if remains == Remains::Whole {
            capture.variables.push(variable);
        } else if matches!(variable.kind, Kind::MutableReference | Kind::Pointer) {
            has_unseen_use = true;
        } else {
            let used = fields::used(body, &variable.name);
            capture.fields.extend(used.fields);
            has_unseen_use |= !used.is_complete;
        }
    }

    // If the block must not move, an unseen use is borrowed with `&`. At worst, spawning the handler does not compile.
    if has_unseen_use && may_move {
        capture.is_move = true;
        capture.fields.clear();
        // Take the variables that the body changes whole, so that it does not write to copies of their fields.
        capture
            .variables
            .retain(|variable| variable.is_mutable || fields::is_written(body, &variable.name));
    }
    capture
}

/// Whether `async move` could change what happens to this variable.
fn is_harmed_by_move(variable: &Variable, remains: Remains, body: &Block) -> bool {
    match (variable.kind, remains) {
        (Kind::MutableReference, _) => false,
        // The variable may be a guard, which a hidden `return` would drop before COMMIT.
        (_, Remains::Whole) | (Kind::Pointer, _) => macros::may_hide_return(body),
        // The block would take the whole `Box`, which does not compile if a field is gone.
        (Kind::Box, Remains::SomeFields) => {
            let is_field = |mention: &Mention| matches!(mention, Mention::Field | Mention::ReadField);
            mentions(body, &variable.name).iter().any(is_field)
        }
        // `ticket.done = true` would write to a copy of the field, which the ticket's destructor never sees.
        _ => fields::is_written(body, &variable.name),
    }
}

/// Returns the variables for which it matters how they are captured.
fn captured_variables(handler: &Handler) -> Vec<Variable> {
    let effects = handler
        .effects
        .iter()
        .map(|effect| FnArg::Typed(effect.parameter.clone()));
    let parameters = handler.parameters().cloned().chain(effects);
    let used = parameters.flat_map(|parameter| variables::used(&parameter, &handler.item.block));
    // Leave plain data alone, so that rustc can tell if its `mut` is needless.
    used.filter(|variable| variable.kind != Kind::PlainData).collect()
}

fn result_borrows(output: &ReturnType) -> bool {
    let text = output.to_token_stream().to_string();
    text.replace("& 'static", "")
        .replace("'static", "")
        .contains(['&', '\''])
}
