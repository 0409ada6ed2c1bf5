//! The attribute of [`idem`](https://docs.rs/idem-sqlx). Use that crate: it re-exports the attribute together with the
//! runtime.

use proc_macro::TokenStream;

mod args;
mod check;
#[expect(unreachable_pub, reason = "a copy of the runtime's file, which exports them")]
mod duration;
mod errors;
mod expand;
mod handler;
mod render;
mod types;

/// Makes an async handler take effect once per message. Its transaction begins with the claim of (consumer, key), and a
/// duplicate returns before the body runs.
///
/// ```text
/// #[idempotent(key = "event.id", consumer = "billing")]
/// async fn add_credits(tx: &mut PgConnection, event: &OrderPaid) -> sqlx::Result<i64> { … }
///
/// match add_credits(&pool, &event).await? {
///     Outcome::Processed(total) => …,   // ran, and is committed
///     _ => …,                           // an earlier delivery did it
/// }
/// ```
///
/// # Arguments
///
/// `key` and `consumer` are required. [The reference] describes every argument, with a program for each.
///
/// | Question | Arguments |
/// |---|---|
/// | What identifies a message? | `key`, `consumer`, `business_key`, `version`, `gapless` |
/// | What happens to a duplicate? | `replay`, `fingerprint`, `in_flight` |
/// | How does the delivery run? | `isolation`, `retries`, `each` |
/// | What if it keeps failing? | `attempts`, `letter_retain`, `received` |
/// | How long are claims kept? | `retain`, `redelivery`, `business_retain`, `time`, `from_plain` |
/// | How does it fit your code? | `pool`, `allow_pool`, `keep_type`, `crate` |
///
/// A parameter under [`#[effect(..)]`][effects] gets the result of a call to another system.
///
/// [effects]: https://docs.rs/idem-sqlx/latest/idem/effects/index.html
/// [The reference]: https://docs.rs/idem-sqlx/latest/idem/arguments/index.html
///
/// # The handler
///
/// An `async fn` with a body that returns `Result<T, E>` (or an alias of it), where `E: From<idem::Error>`. It has
/// exactly one transaction parameter, at any position: a `&mut` to `PgConnection`, `MySqlConnection`,
/// `SqliteConnection`, `sqlx::Transaction<'_, DB>` or `idem::Tx<'_, DB>`, or to an alias of one of these that is marked
/// `#[tx]`. Methods, generics, `impl Trait` arguments, patterns, `mut`, `?` and early `return` work.
///
/// For callers, the transaction parameter becomes an `impl Source` (pass `&pool`, `&mut connection` or
/// `&mut transaction`), and the result becomes `Result<Outcome<T>, E>`. On `Ok`, acknowledge the message. On `Err`, do
/// not: the broker redelivers it.
///
/// # Expansion
///
/// The expansion is a thin call into the runtime; your body stays as you wrote it.
///
#[doc = include_str!("../expansion.md")]
#[proc_macro_attribute]
pub fn idempotent(args: TokenStream, item: TokenStream) -> TokenStream {
    expand::idempotent(args.into(), &item.into()).into()
}

/// Gives a handler's parameter the result of a call to another system: see [effects].
///
/// It is part of [`#[idempotent]`](macro@idempotent), and needs no import. This macro only reports an `#[effect]` that
/// stands on an item.
///
/// [effects]: https://docs.rs/idem-sqlx/latest/idem/effects/index.html
#[proc_macro_attribute]
pub fn effect(_: TokenStream, item: TokenStream) -> TokenStream {
    expand::effect(&item.into()).into()
}
