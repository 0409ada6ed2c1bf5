//! Warns of a body that sets its transaction's isolation level, which is too late after the claim.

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
    // PostgreSQL accepts the statement if it names the level that the transaction already has.
    if args.has("isolation") {
        return;
    }
    let database = handler
        .transaction
        .as_ref()
        .and_then(|transaction| database(&transaction.ty));
    let accepted = match database {
        Some("Postgres") | None => Some(POSTGRES_DEFAULT),
        Some(_) => None,
    };
    search(handler.item.block.to_token_stream(), accepted, warnings);
}

/// Looks at each string, also in the arguments of macros such as `query!`.
fn search(tokens: TokenStream, accepted: Option<&str>, warnings: &mut Vec<Warning>) {
    for token in tokens {
        if let TokenTree::Group(group) = &token {
            search(group.stream(), accepted, warnings);
        } else if let TokenTree::Literal(literal) = &token
            && let Ok(string) = syn::parse2::<LitStr>(literal.to_token_stream())
            && let Some(level) = level_in(&string.value())
            && Some(level) != accepted
        {
            warnings.push(Warning {
                name: "isolation_is_set_too_late",
                span: literal.span(),
                text: format!(
                    "the claim is the transaction's first statement, so the database refuses to change the level here; remove this statement, and add `isolation = \"{level}\"` to `#[idempotent(..)]`"
                ),
            });
        }
    }
}

/// Returns the level that this SQL starts by setting.
fn level_in(sql: &str) -> Option<&'static str> {
    let words: Vec<&str> = sql.split_whitespace().take(6).collect();
    let start = words.join(" ").to_lowercase();
    let rest = start.strip_prefix(STATEMENT)?;
    LEVELS.into_iter().find(|level| rest.starts_with(level))
}
