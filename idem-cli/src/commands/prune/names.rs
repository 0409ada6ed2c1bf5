//! Checks the consumers' names in the options of `idem prune`.

use idem::Backend;
use idem::operator::Shape;

use crate::args::PruneArgs;
use crate::database::{Database, READ_CLAIMS};
use crate::failure::Failure;
use crate::{terminal, text};

/// Rejects a probable typo in a consumer's name. The intended consumer would otherwise get the default retention
/// period, which may be shorter.
pub(super) async fn check<DB: Backend>(
    shape: &Shape,
    database: &Database<DB>,
    args: &PruneArgs,
) -> Result<(), Failure> {
    const CONSUMERS: usize = 1000;
    let mut known = Vec::new();
    for table in shape.tables() {
        let names = database.operator.consumers(table, CONSUMERS).await;
        known.extend(names.map_err(database.explain(READ_CLAIMS))?);
    }

    // The list may be incomplete, so a name that it lacks proves nothing.
    if known.len() >= CONSUMERS {
        return Ok(());
    }

    // `unnamed` has the consumers with claims that no option names. If an option names a consumer without claims, and
    // one of those is spelled similarly, assume a typo.
    let unnamed: Vec<String> = known
        .iter()
        .filter(|name| args.windows.consumers().all(|named| named != name.as_str()))
        .cloned()
        .collect();
    for named in args.windows.consumers() {
        if unnamed.is_empty() || known.iter().any(|name| name == named) {
            continue;
        }
        if let Some(meant) = text::nearest(named, &unnamed)
            && !args.windows.only_repeats_default(named)
        {
            return Err(Failure::usage(format!(
                "the consumer `{}` has no claims, but `{}` does, and no option names that one. In case this is a typo, \
                 nothing was removed, because its claims might be removed too early",
                text::shown(named),
                text::shown(meant)
            ))
            .remedy(format!(
                "write `{}` if you mean that one; otherwise, give it its own window",
                text::shown(meant)
            )));
        }
        terminal::note(format_args!(
            "note: the consumer `{}` has no claims",
            text::shown(named)
        ));
    }

    // A consumer may have dead letters but no claims, so a similar name in `--letter-window` only gets a note.
    for (named, _) in args
        .windows
        .letter_window
        .iter()
        .filter(|(named, _)| !known.contains(named))
    {
        if let Some(meant) = text::nearest(named, &known) {
            terminal::note(format_args!(
                "note: the consumer `{}` has no claims; is --letter-window meant for `{}`?",
                text::shown(named),
                text::shown(meant)
            ));
        }
    }
    Ok(())
}
