//! Records what each handler declares, such as its key and its effects, so that a starting program can be checked for
//! unsafe changes.
//!
//! A `Service` makes that comparison by itself, and any other program calls [`declare`](crate::declare()). [`Records`]
//! reads what is recorded, as the console and `idem status` do. `operator::Actions` accepts changes, and names owners.
//!
//! # What startup checks
//!
//! | Change | What happens |
//! |---|---|
//! | Edit or reformat a body, rename a function or a parameter, or add `.as_str()` or `.to_string()` to a key | It starts. |
//! | Turn a handler into a batch handler, lengthen a window, or add a handler for a new type | It starts. |
//! | Add a handler for a type that another handler has | It starts, with a warning. |
//! | Shorten `retain`, `business_retain` or `letter_retain`, or add one | It starts, but the old window stays in force until you accept the change. |
//! | Change `key`, `version` or `time`, the value of `fingerprint`, or the `Consumer`'s `Id` or envelope | Refused. |
//! | Change or remove `business_key` or `gapless`, or remove `from_plain` | Refused. |
//! | Change an effect's name, provider or `no_ledger` | Refused. To rename only the parameter, set `name` to the old name. |
//! | Give a handler its first effect | Refused, because the body may have made that call under another idempotency key. If it has, let the handler's retries finish and stop the old release before you accept the change, and do the same before a rollback. |
//! | Rename a handler's `consumer`, or replace the handler with another | Refused. The steps for a rename are below. The error names any other program that still has the old handler. |
//! | Add or remove a handler, and edit another of the same type in the same deploy | Refused, because it may be [a split or a merge](https://docs.rs/idem-sqlx/latest/idem/guide/deploying/index.html#splitting-or-merging-handlers). |
//! | Replace one of a handler's routes with another | Refused in a rolling deploy, unless both types share a key. |
//! | Let a route get its messages from a further source | It starts, with a warning. |
//! | Rename a `Consumer`, an `Inbox` or a queue | Refused while it has a pause, or messages in the inbox. |
//! | Give a webhook's sender a name, or change it | Refused. `Webhook::name` describes a safe way. |
//! | Move a handler into a service, and take `Json<Paid>` in place of `&Paid` | It starts if the keys read the same fields. Another key is refused, or gets a warning if the function moves to another crate. With `allow_shared_consumer`, only a function of the same name is compared. |
//! | Give a handler its first route, from a named sender and with the message's id as its key | Refused if it has claims, and none begins with the sender's name. Take the key from the payload. If the process has called the handler before it starts the service, this is only a warning. |
//! | Start a worker beside a running one with the same program's name, if they share a source but no handler, or if one routes a handler that the other only contains | Refused, unless it is a restart. Name each role, or accept the change. |
//! | Give the inbox to a `Consumer` with an order that has run without | Refused until the program calls `wait_in_inbox`, and no old replica is running. |
//! | Call `wait_at_broker` on a `Consumer` that has run with the inbox | Refused while its handlers have messages there. |
//! | Start a second service with the same handler, or a second relay | Refused. |
//!
//! A change is only refused while there is something to lose: the old declaration has claims, unsettled effects,
//! waiting messages or a running process. An effect with `no_ledger` always counts as unsettled, because it leaves no
//! trace. A handler that was dropped in an earlier deploy stops counting once its claims are older than 30 days and its
//! `retain`, unless it had a `business_key`. A rollback to a declaration that has run before starts with a warning.
//!
//! Some harmless edits look like changes, and need accepting: renaming a provider's constant, a function that builds a
//! key, or the type of a key's parameter. The type inside `Json<T>` can be renamed freely.
//!
//! Startup cannot see a change in the deploy that first creates a handler's record, so deploy that upgrade of idem by
//! itself.
//!
//! # Accepted changes
//!
//! On your own database, `idem accept` without a name shows the last refusal, and asks whether to accept it.
//!
//! A change's name stands for the new declaration, so it also fits a database that skipped a version. For a split or a
//! merge, it also stands for the new bodies, so it accepts no later change.
//!
//! Accepting a change also accepts its rollback: the earlier declaration starts again, with a warning. The record keeps
//! the last 20 declarations that accepted changes have replaced, and 20 others. A change that started because there was
//! nothing to lose was never accepted, so going back is checked like any other change.
//!
//! `idem status`, `idem doctor` and the console show the records, and the changes that were refused or accepted.
//!
//! # Changed routes
//!
//! Startup refuses to route one type in place of another while the old version runs, or while messages of the new type
//! wait in the inbox. It allows that if the handler has no claims, or has a key that is not the message's id.
//!
//! Messages may still be waiting for the old route, or be delayed. Startup warns of them, and they become dead letters,
//! even if a wildcard such as `ignore("stripe:#")` matches them. Restore the route to replay them, or `ignore` their
//! exact type to drop them.
//!
//! # Renaming a handler's `consumer`
//!
//! The name is only a label in the database, so the simplest choice is to keep it. A handler with effects must keep it,
//! because the idempotency keys that providers get are derived from it. For any other handler:
//!
//! 1. Replay or drop its dead letters, and let its messages in the inbox finish.
//! 2. Stop all replicas. Check with `idem status` that none is running, and that no new dead letter or waiting message has appeared.
//! 3. Move the claims: `UPDATE processed_messages SET consumer = 'new' WHERE consumer = 'old'`. With `time`, also
//!    update `processed_messages_by_day`.
//! 4. Start the new version, and run `idem dismiss --handler old`, which tells the replicas to stop storing messages for the old
//!    name. If it finds no process with that handler, the replicas have already stopped storing them. If the id comes from an
//!    envelope, that first start needs `waive("id-change")`.
//!
//! # Owners and copies
//!
//! Each routed handler belongs to one namespace. Two services that have a handler with the same `consumer` each need their
//! own schema or database. Within a namespace, processes that read one source
//! [keep messages for each other's handlers](https://docs.rs/idem-sqlx/latest/idem/guide/workers/index.html#two-programs-on-one-source).
//!
//! `idem adopt NEW --from OLD` hands a copy of a database to another namespace. In the copy, waiting events become dead
//! letters, and no dead letter stays marked for replay. A service's inbox and consumers are named after its namespace
//! by default, so the old messages stay behind. A consumer that keeps its name is paused instead. Discard its work with
//! `idem inbox drop`, and run `idem resume`. If you are only renaming a namespace, keep those names with
//! `Service::inbox` and `broker_with`, so that no message stays behind.
//!
//! If a database was in use before it had records, idem cannot know whose it is. A second namespace then gets a warning
//! instead of a refusal, and `idem status` shows the owner as not confirmed. Once production has started with its
//! records, run `idem adopt shop-production` to confirm it. That pauses nothing, and first names any service that it
//! would lock out. An outbox that several services already relay stays shared, and each of them keeps its warning.
//!
//! # Without a service
//!
//! Without routes, idem cannot see which handlers get the same messages. It assumes that they do if their keys are read
//! from the same type, or if their bodies are equal. The same goes for a service's HTTP endpoints. A program without a
//! service does not report to the database, so idem does not know whether it is running, and cannot pause it.

pub(crate) mod checks;
mod comparison;
pub(crate) mod declaration;
mod facts;
pub(crate) mod hazard;
mod history;
pub(crate) mod lost_routes;
mod other_programs;
mod owner_check;
mod plan;
mod prefixes;
pub(crate) mod program;
pub(crate) mod record;
mod refusal;
mod rules;
pub(crate) mod start;
mod survey;
pub(crate) mod table;
mod web_senders;

pub use crate::features::declarations::record::{Change, Owner};
pub use crate::features::declarations::refusal::{DeclareError, Refusal};
pub use crate::features::declarations::survey::{Records, Summary};
