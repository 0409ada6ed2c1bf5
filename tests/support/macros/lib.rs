//! Attributes for tests that are compiled more than once: for each database, and for each table of claims.

use proc_macro::{Literal, TokenStream, TokenTree};

/// `#[only_on(postgres, mysql)]`, for a module that is compiled for PostgreSQL and imports this under that name. It goes
/// above `#[tokio::test]`. On a database that it does not list, the function is no test, and no code is generated for it.
///
/// `newest_sqlx` in the list stands for every database, except under `.ci/oldest`.
#[proc_macro_attribute]
pub fn postgres(databases: TokenStream, test: TokenStream) -> TokenStream {
    only_on("postgres", databases, test)
}

/// As [`macro@postgres`], for a module that is compiled for MySQL.
#[proc_macro_attribute]
pub fn mysql(databases: TokenStream, test: TokenStream) -> TokenStream {
    only_on("mysql", databases, test)
}

/// As [`macro@postgres`], for a module that is compiled for SQLite.
#[proc_macro_attribute]
pub fn sqlite(databases: TokenStream, test: TokenStream) -> TokenStream {
    only_on("sqlite", databases, test)
}

fn only_on(database: &str, listed: TokenStream, test: TokenStream) -> TokenStream {
    let is_on_oldest_sqlx = option_env!("IDEM_TEST_SQLX").is_some();
    let applies = |name: String| name == database || (name == "newest_sqlx" && !is_on_oldest_sqlx);
    if listed.into_iter().any(|token| applies(token.to_string())) {
        return test;
    }
    // Keep the function without its attributes, or what only it uses would be reported as unused.
    let function = test
        .into_iter()
        .skip_while(|token| !matches!(token, TokenTree::Ident(_)));
    let allow: Result<TokenStream, _> = "#[allow(dead_code)]".parse();
    allow.into_iter().flatten().chain(function).collect()
}

/// `#[idempotent(.., time = "crate::db::time_of(&KEY)")]`. A handler with `version` stays as it is, since it goes with
/// no `time`.
#[proc_macro_attribute]
pub fn by_day(arguments: TokenStream, handler: TokenStream) -> TokenStream {
    idempotent(&arguments, handler, "")
}

/// As [`macro@by_day`], and with `from_plain`.
#[proc_macro_attribute]
pub fn by_day_from_plain(arguments: TokenStream, handler: TokenStream) -> TokenStream {
    idempotent(&arguments, handler, ", from_plain")
}

fn idempotent(arguments: &TokenStream, handler: TokenStream, more: &str) -> TokenStream {
    let time = match value_of("key", arguments) {
        Some(key) if !arguments.to_string().contains("version =") => {
            // A value is an expression in a string. It has to name what is delivered, as the key does.
            let time = Literal::string(&format!("crate::db::time_of(&{key})"));
            format!(", time = {time}{more}")
        }
        _ => String::new(),
    };
    let attribute = format!("#[::idem::idempotent({arguments}{time})]");
    let attribute: Result<TokenStream, _> = attribute.parse();
    attribute.into_iter().flatten().chain(handler).collect()
}

/// What is in the string of `name = "…"`.
fn value_of(name: &str, arguments: &TokenStream) -> Option<String> {
    let tokens: Vec<TokenTree> = arguments.clone().into_iter().collect();
    let value = tokens.windows(3).find_map(|window| match window {
        [TokenTree::Ident(found), _, TokenTree::Literal(value)] if found.to_string() == name => Some(value.to_string()),
        _ => None,
    })?;
    let text = value.strip_prefix('"')?.strip_suffix('"')?;
    Some(text.replace("\\\"", "\""))
}
