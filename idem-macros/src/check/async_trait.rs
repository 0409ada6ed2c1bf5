//! Refuses what a method under `#[async_trait]` cannot do on the connection that its callers pass.

use crate::args::Args;
use crate::errors::Errors;
use crate::handler::Handler;

const ADVICE: &str =
    "but under `#[async_trait]`, callers pass the connection that the method declares; add `pool = \"self.pool\"`";

pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    if handler.async_trait.is_none() || args.has("pool") {
        return;
    }
    if let Some(attempts) = args.written("attempts") {
        errors.at(attempts, format!(
            "`attempts` needs a pool to count failures, {ADVICE} and `received`, and remove the connection from the trait"
        ));
    } else if let Some(effect) = handler.effects.first() {
        errors.at(
            &effect.parameter.pat,
            format!(
                "an effect is recorded outside any transaction, {ADVICE}, and remove the connection from the trait"
            ),
        );
    }
}
