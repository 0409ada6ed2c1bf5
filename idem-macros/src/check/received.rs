//! Checks the argument `received`, which names the parameter that holds the raw message for a dead letter.

use crate::args::Args;
use crate::check::names::Names;
use crate::check::scope::Scope;
use crate::errors::Errors;
use crate::handler::Handler;

/// Checks that the handler can reach the `Received`, which holds the payload for a dead letter. Callers normally pass
/// it with the transaction's source, as `received.on(&pool)`. A handler with `pool` has no such parameter, so its
/// argument `received` has to name one.
pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    const ADVICE: &str = "add a parameter `received: &idem::Received`, and write `received = \"received\"`";
    // `written` returns the token of an argument's name if the handler has that argument.
    match (args.written("received"), args.written("attempts"), args.has("pool")) {
        (Some(at), _, false) => errors.at(
            at,
            "`received` is for handlers with `pool`; leave it out, and call the handler with `received.on(&pool)`",
        ),
        (None, Some(at), true) => errors.at(
            at,
            format!("`attempts` needs the payload for a dead letter, and with `pool` no source carries it; {ADVICE}"),
        ),
        _ => {
            // The combination is valid. Check that the value of `received`, if there is one, uses a parameter and no
            // unknown name.
            let scope = Scope::for_handler(handler);
            if let Some(received) = &args.received
                && let names = Names::collect(received, &scope)
                && (names.worst().is_some() || !names.mention_message)
            {
                errors.at(
                    received,
                    format!("what was received differs with each delivery, so it must come from a parameter; {ADVICE}"),
                );
            }
        }
    }
}
