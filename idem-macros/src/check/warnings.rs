//! Finds code that is probably wrong, but only gets a warning because it may be meant.

use crate::args::Args;
use crate::handler::Handler;

pub(crate) mod fallbacks;
mod isolation;
pub(super) mod keys;
mod locks;
mod transaction;
mod warning;

pub(crate) use crate::check::warnings::warning::Warning;

pub(crate) fn find(handler: &Handler, args: &Args) -> Vec<Warning> {
    let mut warnings = Vec::new();
    // `key` is only missing after an error. The handler then gets no warnings, nor after a syntax error.
    if args.key.is_some() && !handler.has_unparsed_body() {
        keys::check(args, &mut warnings);
        transaction::check(handler, &mut warnings);
        locks::check(handler, &mut warnings);
        isolation::check(handler, args, &mut warnings);
    }
    warnings
}
