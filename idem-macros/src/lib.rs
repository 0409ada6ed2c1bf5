//! The attribute of [`idem`](https://docs.rs/idem-sqlx). Use that crate: it re-exports the attribute together with the
//! runtime.

use proc_macro::TokenStream;

mod args;
mod check;
mod errors;
mod expand;
mod handler;
mod normal_form;
mod page;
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
/// `key` and `consumer` are required. The module `idem::arguments` describes every argument.
///
/// | Question | Arguments |
/// |---|---|
/// | What identifies a message? | `key`, `consumer`, `business_key`, `version`, `gapless` |
/// | What happens to a duplicate? | `replay`, `fingerprint`, `in_flight` |
/// | How does the delivery run? | `isolation`, `retries`, `each`, `coalesce` |
/// | What if it keeps failing? | `attempts`, `timeout`, `backoff`, `letter_retain`, `received` |
/// | How long are claims kept? | `retain`, `redelivery`, `business_retain`, `time`, `from_plain` |
/// | How does it fit your code? | `pool`, `allow_pool`, `allow_lock`, `allow_shared_consumer`, `keep_type`, `crate` |
///
/// | Argument | Cannot be used with |
/// |---|---|
/// | `version` | `business_key`, `fingerprint`, `replay`, `each`, `coalesce`, `time`, `retain`, `business_retain`, `redelivery`, effects |
/// | `each` | `business_key`, `replay`, `retries`, `coalesce`, effects |
/// | `coalesce` | `business_key`, `time` |
/// | `attempts` | `time`, `no_ledger`, your own connection or transaction |
/// | `keep_type` | `replay` |
///
/// A parameter under `#[effect(..)]` gets the result of a call to another system, as the module `idem::effects` explains.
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
/// not: the broker redelivers it. Under `#[async_trait]`, the transaction parameter keeps its declared type, unless
/// `pool` removes it.
///
/// An expression may be quoted or bare. A tuple has at most 8 parts per level as a key, and 16 as a fingerprint. A
/// parameter lives until the commit, unless the body moves it. Put `#[instrument]` below the attribute. Above
/// it, `#[instrument]` wraps only the body: it drops the parameters before the commit, and its `err` does not see a
/// commit that fails.
///
/// # When it does not compile
///
/// | rustc says | what to do |
/// |---|---|
/// | `key` is missing, `consumer` is missing | Add it in the form that the message shows. |
/// | the key mentions no parameter | A constant makes every message a duplicate of the first. Build the key from the message. |
/// | the key names …, which is not a parameter | A typo; the message names the nearest parameter. |
/// | `Option<String>` (or a float, `bool`, a struct) cannot be the key | Name the field that identifies the message. If it may be missing, handle such messages before the handler, or add a `business_key`. |
/// | writes through a pool bypass the transaction | Use the transaction parameter, or `allow_pool` for reads. This includes a pool in your state, and SeaORM's `DatabaseConnection`. |
/// | the handler's error type cannot carry the library's own errors | Add `#[error("delivery failed: {0}")] Delivery(#[from] idem::Error)` to it. |
/// | cannot take a transaction from … | Pass `&pool`, `&mut connection` or `&mut transaction`, of the handler's database. |
/// | the same, although you pass `&pool`; or a mismatch between two types of the same name | You may have two versions of sqlx. Check with `cargo tree -d \| grep sqlx`, and upgrade to sqlx 0.9. |
/// | this takes a second connection from the handler's pool | Use the transaction parameter, or `allow_pool` for reads. |
/// | a duplicate does not run the body, so it has no … to return | `keep_type` needs `Result<(), E>`. Return `()`, or remove the flag. |
/// | an event must commit together with the writes that it reports | Pass `idem::publish` a transaction, not a pool or a connection. In a handler, use `tx.publish(event)?`. |
/// | future cannot be sent between threads safely, with `ToSpawnAddSendAndSyncToThisError` | The error is kept during the rollback. Return `Box<dyn Error + Send + Sync>` or `anyhow::Error`. |
/// | the trait bound `&mut Tx<…>: Acquire` is not satisfied | Pass the helper the connection: `&mut **tx`. |
/// | use of moved value: `tx` | Reborrow it for each query: `&mut *tx`; for a `&mut Transaction` or a `&mut` to a claim, `&mut **tx`. |
/// | expected `T`, found `Outcome<T>` | The result says whether the handler ran: match the outcome, or call `.value()`. |
/// | lifetime may not live long enough (in `once`) | Write an async closure, `async \|tx: &mut PgConnection\| { … }`, not a closure that returns an async block. |
/// | type annotations needed (in `once`, `replay`, `savepoint`, `retry`, or the closures of a `Proof`) | Name the error: `Ok::<_, sqlx::Error>(())`. |
/// | the trait bound `&mut Tx<…>: Executor` is not satisfied | sqlx has its feature `derive` without `macros`. Enable `macros`, or write `&mut **tx`. |
/// | axum's `Handler<_, _>` is not satisfied | A handler is not a route. Write `post(endpoint(&pool, handler))` for requests, or pass it to `on` for messages and webhooks. |
/// | patterns `Replayed(_)` and `Stale` not covered | They only occur with `replay` and `version`. `_ =>` acknowledges them like a duplicate. |
/// | method has 1 type parameter but its trait declaration has 0 | The transaction parameter is generic for callers; `pool = "self.pool"` removes it. |
/// | method has an incompatible type for trait | Add `keep_type`, or declare the `Outcome` in the trait. |
/// | a suggestion by rustc that replaces a whole quoted expression | To rustc a string is one token. Written bare (`key = event.id`), it points into the expression. |
/// | expected `Postgres`, found `MySql` | The pool belongs to a different database from the handler's. |
/// | the item is gated behind the `postgres` (`mysql`, `sqlite`) feature | Enable that feature of `idem-sqlx`. This is the first error; the others follow from it. |
/// | no function named `json_lines` (or `json_lines_gz`) found for `Archive` | They need the feature `archive`. |
/// | `replay` (a fingerprint) needs the feature … | Enable it: `idem-sqlx = { path = "../idem", features = ["replay", "fingerprint"] }`. |
/// | this code may run again; or: use of moved value, in previous iteration of loop (`retries`, `coalesce`) | The body may run again, so it cannot consume a parameter or a field of one. Take it by reference, or clone it in the body. |
/// | implementation of `Deserialize` is not general enough (`replay`) | The value borrows, and cannot be returned later. Return its owned form: `String` for `&str`. |
/// | nothing says how long the broker may redeliver | `retain` also needs `redelivery`: your broker's limit. |
/// | claims are gone after …, but the broker may redeliver for … | A message that comes in between would run a second time: choose a longer `retain`. |
/// | `…` is the time of arrival | It differs in each delivery. Use the producer's timestamp, and handle messages without one before the handler. |
/// | `…` does not say when the message was created | Make it a `SystemTime` or similar, or enable the feature of its crate (`chrono`, `time`, `uuid`). |
/// | `time` puts claims into daily partitions, which `…` does not support | Daily partitions need PostgreSQL: remove `time`. |
/// | `…` cannot be combined with `…` | The two arguments exclude each other; the message says why, and which to remove. |
/// | a handler with `attempts` needs the message's payload | Pass `received.on(&pool)` instead of `&pool`. |
/// | no method named `json` found for `Received` | It needs the feature `json`. |
/// | the effect's parameter is declared as …, but its `call` succeeds with … | Declare the type inside the call's `Ok`. If the call fails, the body does not run. |
/// | … cannot be the error of an effect's `read`, `call` or `find` | Return an error that is `Send + Sync`, such as `Failed` or `anyhow::Error`. |
/// | cannot find attribute `effect` (or `tx`) in this scope | It goes on a parameter, of a function under `#[idempotent]`. Ignore the suggestion of `#[expect]`. |
/// | unused `Outcome` that must be used | Match it, or write `let _ =` if you only acknowledge. |
///
/// # Expansion
///
/// The attribute keeps your body in its function, and surrounds it with calls that begin the transaction, claim the
/// message, and commit or roll back. The SQL and the logic of those steps are in the library.
///
#[doc = include_str!("../expansion.md")]
///
/// # The statements on PostgreSQL
///
#[doc = include_str!("../statements.md")]
#[proc_macro_attribute]
pub fn idempotent(args: TokenStream, item: TokenStream) -> TokenStream {
    expand::idempotent(args.into(), &item.into()).into()
}

/// Gives a handler's parameter the result of a call to another system: see the module `idem::effects`.
///
/// It is part of [`#[idempotent]`](macro@idempotent), and needs no import.
///
/// | Argument | Value |
/// |---|---|
/// | `via` | A constant `Provider`: `keyed(window)` if the provider remembers idempotency keys for that long, or `once()` if it does not support them. |
/// | `call` | The future to await. It can use the handler's parameters, earlier effects, and references to `request` and to `key`, the idempotency key. |
/// | `request` | Optional, but recommended: the call's input. It is stored, so a repeated call sends the same data, even after a deploy. |
/// | `read` | Instead of `request`: a future that builds the request from the database. |
/// | `find` | Optional: a future that asks the provider whether a call went through. |
/// | `name` | The effect's name in the ledger. It defaults to the parameter's name. |
/// | `no_ledger` | Relies on the provider's keys alone, which must outlast `redelivery`. Nothing is recorded, so you cannot combine it with `attempts`, `business_key`, `read` and `find`. |
///
/// Several effects run in the order of their parameters. They cannot run inside your own transaction. A call that is safe to repeat can
/// stay in the body. To make it without holding a connection, declare `Provider::keyed(Duration::MAX)`, and pass `key` to your client,
/// which may ignore it.
///
/// Every idempotency key includes the service's namespace, so that a copy of production never gets production's responses. Without a
/// service, enable the feature `effects`, and call `idem::effects::set_namespace` at startup. Callers don't pass an effect's parameter.
///
/// # Limits
///
/// - While a `once()` provider times out, every message becomes uncertain. The same happens while it is unreachable, unless you report
///   that as a rejection.
/// - While `find` is being asked, the message is retried. That uses no attempts, but a broker still counts any redeliveries.
/// - If an action is requested again after its business key was pruned, the call has the same idempotency key as before, and may get the
///   earlier result.
#[proc_macro_attribute]
pub fn effect(_: TokenStream, item: TokenStream) -> TokenStream {
    expand::effect(&item.into()).into()
}

/// Expands to the text of `README` or of a chapter of the guide, for the API docs of `idem-sqlx`. Not for other crates.
#[doc(hidden)]
#[proc_macro]
pub fn __page(name: TokenStream) -> TokenStream {
    let root = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_default();
    match page::read(root.as_ref(), &name.to_string()) {
        Ok(text) => quote::quote!(#text).into(),
        Err(error) => {
            let message = format!("the page `{name}` cannot be converted: {error}");
            quote::quote!(::core::compile_error!(#message)).into()
        }
    }
}
