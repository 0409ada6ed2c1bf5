//! Warns of a body that sets the isolation level, or locks a table for its snapshot. Both are too late after the claim.

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens as _;
use syn::LitStr;

use crate::args::Args;
use crate::check::warnings::warning::Warning;
use crate::handler::Handler;
use crate::types::database;

const STATEMENT: &str = "set transaction isolation level ";

const LEVELS: [&str; 4] = ["serializable", "repeatable read", "read committed", "read uncommitted"];

const POSTGRES_DEFAULT: &str = "read committed";

pub(super) fn check(handler: &Handler, args: &Args, warnings: &mut Vec<Warning>) {
    let database = handler
        .transaction
        .as_ref()
        .and_then(|transaction| database(&transaction.ty));
    let may_be_postgres = matches!(database, Some("Postgres") | None);
    let strings = strings(handler.item.block.to_token_stream());

    // PostgreSQL accepts `SET TRANSACTION` if it names the level that the transaction already has.
    if !args.has("isolation") {
        let accepted = if may_be_postgres { Some(POSTGRES_DEFAULT) } else { None };
        warnings.extend(strings.iter().filter_map(|string| late_level(string, accepted)));
    }
    if may_be_postgres && args.isolation.as_ref().is_some_and(|level| level == "RepeatableRead") {
        warnings.extend(strings.iter().find_map(late_lock));
    }
}

/// Collects each string, also from the arguments of macros such as `query!`.
fn strings(tokens: TokenStream) -> Vec<LitStr> {
    let mut found = Vec::new();
    for token in tokens {
        match token {
            TokenTree::Group(group) => found.extend(strings(group.stream())),
            TokenTree::Literal(literal) => found.extend(syn::parse2::<LitStr>(literal.to_token_stream())),
            TokenTree::Ident(_) | TokenTree::Punct(_) => {}
        }
    }
    found
}

fn late_level(string: &LitStr, accepted: Option<&str>) -> Option<Warning> {
    let level = level_in(&string.value())?;
    if Some(level) == accepted {
        return None;
    }
    Some(Warning {
        name: "isolation_is_set_too_late",
        span: string.span(),
        text: format!(
            "the claim is the transaction's first statement, so the database refuses to change the level here; remove this statement, and add `isolation = \"{level}\"` to `#[idempotent(..)]`"
        ),
    })
}

fn late_lock(string: &LitStr) -> Option<Warning> {
    if !string.value().split(';').any(locks_table) {
        return None;
    }
    Some(Warning {
        name: "table_is_locked_too_late",
        span: string.span(),
        text: "at `repeatable read`, the claim takes the snapshot before this lock, so the body misses what the lock's last holder wrote; write `isolation = \"read committed\"`, or remove the lock and write `isolation = \"serializable\"` with `retries`".to_owned(),
    })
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
