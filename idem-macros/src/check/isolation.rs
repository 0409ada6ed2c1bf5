//! Finds a body that sets the isolation level, or locks a table for its snapshot. Both are too late after the claim.

use proc_macro2::Span;
use quote::ToTokens as _;
use syn::LitStr;

use crate::args::Args;
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::{database, strings};

const STATEMENT: &str = "set transaction isolation level ";

const LEVELS: [&str; 4] = ["serializable", "repeatable read", "read committed", "read uncommitted"];

const POSTGRES_DEFAULT: &str = "read committed";

/// A `SET TRANSACTION` that the database is going to refuse.
pub(crate) struct LateLevel {
    pub(crate) span: Span,
    pub(crate) level: &'static str,
}

/// Refuses a table lock that cannot protect what the body reads.
pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    let has_snapshot = args.isolation.as_ref().is_some_and(|level| level == "RepeatableRead");
    if !has_snapshot || !may_be_postgres(handler) || args.has("allow_lock") {
        return;
    }
    let is_lock = |string: &LitStr| string.value().split(';').any(locks_table);
    if let Some(lock) = strings(handler.item.block.to_token_stream()).into_iter().find(is_lock) {
        errors.at(
            lock,
            "at `repeatable read`, the claim takes the snapshot before this lock, so the body misses what the lock's last holder wrote; write `isolation = \"read committed\"`, or remove the lock and write `isolation = \"serializable\"` with `retries`; if the lock guards nothing that the body reads, add `allow_lock`",
        );
    }
}

pub(crate) fn late_levels(args: &Args, handler: &Handler) -> Vec<LateLevel> {
    if args.has("isolation") {
        return Vec::new();
    }
    let mut found = Vec::new();
    for string in strings(handler.item.block.to_token_stream()) {
        // PostgreSQL accepts `SET TRANSACTION` if it names the level that the transaction already has.
        if let Some(level) = level_in(&string.value())
            && !(level == POSTGRES_DEFAULT && may_be_postgres(handler))
        {
            let span = string.span();
            found.push(LateLevel { span, level });
        }
    }
    found
}

fn may_be_postgres(handler: &Handler) -> bool {
    let transaction = handler.transaction.as_ref();
    matches!(transaction.and_then(|tx| database(&tx.ty)), Some("Postgres") | None)
}

/// Whether this is a `LOCK` statement, and not a sentence that starts with that word. `TABLE` is optional.
fn locks_table(statement: &str) -> bool {
    let code = statement.lines().filter_map(|line| line.split("--").next());
    let words: Vec<&str> = code.flat_map(str::split_whitespace).collect();
    match words[..] {
        ["LOCK", _, ..] => true,
        [first, second, .., last] if first.eq_ignore_ascii_case("lock") => {
            second.eq_ignore_ascii_case("table") || last.eq_ignore_ascii_case("mode")
        }
        _ => false,
    }
}

/// Returns the level that this SQL starts by setting.
fn level_in(sql: &str) -> Option<&'static str> {
    let words: Vec<&str> = sql.split_whitespace().take(6).collect();
    let start = words.join(" ").to_lowercase();
    let rest = start.strip_prefix(STATEMENT)?;
    LEVELS.into_iter().find(|level| rest.starts_with(level))
}
