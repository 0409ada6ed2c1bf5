//! Reports the mistakes in a handler that can be found from its tokens, without type information.

use crate::args::Args;
use crate::errors::Errors;
use crate::handler::Handler;

mod aliases;
mod arrival;
mod async_trait;
pub(crate) mod batch;
pub(crate) mod captures;
mod combinations;
mod consumer;
mod dispatch;
pub(crate) mod effects;
mod expression;
pub(crate) mod fallbacks;
mod generics;
pub(crate) mod isolation;
mod locks;
mod mentions;
mod names;
mod nested;
mod pool;
mod randomness;
mod received;
pub(crate) mod route;
mod scope;
pub(crate) mod state;
mod templates;
mod unused;
pub(crate) mod variables;
mod windows;

use crate::check::batch::Batch;
use crate::check::scope::Scope;

/// Checks the arguments against the handler and against each other. Returns the batch if the handler has a valid
/// `each`.
pub(crate) fn check(args: &Args, handler: &Handler, errors: &mut Errors) -> Option<Batch> {
    consumer::check(args, handler, errors);
    pool::check(args, handler, errors);
    let each = args.each.as_ref();
    let batch = each.and_then(|each| Batch::find(each, handler, errors));
    let scope = Scope::for_message(handler, batch.as_ref());
    args.check_present(&scope.example("id"), handler.item.sig.fn_token.span, errors);
    // Check `key` and the other expressions, unless `each` is invalid. In that case we do not know which variables they
    // may use.
    if batch.is_some() || !args.has("each") {
        expression::check(args, &scope, errors);
    }
    // A key that is only a random value mentions no parameter either, and one error for it is enough.
    if errors.is_empty() {
        templates::check(args, errors);
        randomness::check(args, errors);
        fallbacks::check(args, errors);
        generics::check(args, handler, batch.as_ref(), errors);
    }
    // Refuse mutable parameters if `coalesce` or `retries` may run the body again, because the second run would see the
    // first run's changes. Skip `coalesce` with `each`, since `combinations::check` refuses that pair.
    if args.has("coalesce") && !args.has("each") {
        handler.refuse_mutable("coalesce", errors);
    } else if args.has("retries") {
        handler.refuse_mutable("retries", errors);
    }
    combinations::check(args, &scope, errors);
    effects::check(args, handler, errors);
    async_trait::check(args, handler, errors);
    received::check(args, handler, errors);
    route::check(args, handler, errors);
    windows::check(args, errors);
    // Another error may explain what seems wrong with the body.
    if errors.is_empty() && !handler.has_unparsed_body() {
        unused::check(handler, errors);
        dispatch::check(args, handler, errors);
        nested::check(handler, errors);
        locks::check(args, handler, errors);
        isolation::check(args, handler, errors);
    }
    batch
}
