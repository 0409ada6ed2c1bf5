//! Finds handlers that would not recognise their claims after a move into a service.
//!
//! A service puts a sender's name before the ids of its webhooks. A handler that has claimed `evt_1` in the application's own
//! route would thus claim `stripe:evt_1` for the same event. Such a handler may have no record, so only its claims can tell.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::letter::LetterError;
use crate::features::declarations::declaration::Route;
use crate::features::declarations::facts::claim_tables;
use crate::features::declarations::hazard::change_name;
use crate::features::declarations::program::Program;
use crate::features::declarations::table::{Snapshot, failed};
use crate::message::pattern::split_sender;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes;
use crate::util::finding::Finding;

/// The names that `Service::webhook` gives senders by default.
const DEFAULT_SENDERS: [&str; 4] = ["custom", "github", "standard", "stripe"];

/// What follows a sender's name in an id: before the sender's own id, before a tenant, or before the hash of a long id.
const SEPARATORS: [char; 3] = [':', '/', '#'];

const REMEDY: &str = "keep the `consumer`, and take the key from the payload, as in `key = \"event.id\"`. If the \
    payload has no id, make the webhook `unnamed()`. Only accept the change if the existing claims are for another \
    sender's messages";

/// A handler whose new keys begin with a sender's name, although none of its claims does.
#[derive(Debug)]
pub(super) struct NewPrefix {
    pub(super) consumer: &'static str,
    senders: BTreeSet<String>,
}

impl NewPrefix {
    /// The name under which the change is accepted. Users keep it in their code, so the parts must never change.
    pub(super) fn change(&self) -> String {
        let senders = self.senders.iter().map(String::as_str);
        change_name(self.consumer, ["prefix"].into_iter().chain(senders))
    }

    pub(super) fn description(&self) -> String {
        let prefixes: Vec<String> = self.senders.iter().map(|sender| format!("`{sender}:`")).collect();
        format!(
            "the handler `{}` has claims, but none of them begins with {}, as the webhooks' ids do; its key is that id, so \
             an earlier event that is sent again would take effect twice",
            self.consumer,
            prefixes.join(" or ")
        )
    }

    pub(super) fn error(&self) -> Finding {
        Finding::error("declaration", self.description(), REMEDY)
    }

    /// The warning for a program whose claims may have a harmless cause, such as an earlier start that could not be recorded.
    pub(super) fn warning(&self) -> Finding {
        let remedy = format!("{REMEDY}, with `.accept(\"{}\")`", self.change());
        Finding::warning("declaration", self.description(), remedy)
    }
}

/// Finds these handlers among those that have no recorded route.
pub(super) async fn find<DB: Backend>(
    pool: &Pool<DB>,
    program: &Program,
    stored: &Snapshot,
) -> Result<Vec<NewPrefix>, Error> {
    let mut found = Vec::new();
    for (consumer, senders) in candidates(program, stored) {
        match has_only_other_claims(pool, consumer, &senders).await {
            Ok(true) => found.push(NewPrefix { consumer, senders }),
            Ok(false) | Err(Error::Letter(LetterError::NoTables(_))) => {}
            Err(Error::Database { source, .. }) if codes::is_denied(&source) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(found)
}

/// Returns the named senders of each consumer that has no recorded route, and whose key is the id from the inbox.
fn candidates(program: &Program, stored: &Snapshot) -> BTreeMap<&'static str, BTreeSet<String>> {
    let mut candidates: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for new in program.declarations() {
        let Some(route) = &new.declaration.route else { continue };
        let mut entries = stored
            .records
            .get(new.consumer)
            .into_iter()
            .flat_map(|record| &record.entries);
        if entries.any(|entry| entry.declaration.route.is_some()) || stored.unreadable.contains(new.consumer) {
            continue;
        }
        let reads_stored_id = route.address.is_inbox() && ["event", "producer"].contains(&route.id.as_str());
        if reads_stored_id && new.declaration.keys.key == "MessageId" {
            for sender in senders_of(program, route) {
                candidates.entry(new.consumer).or_default().insert(sender.to_owned());
            }
        }
    }
    candidates
}

/// Returns the senders that a route's patterns name. A job's type can have a colon too, as in `mail:send`. So a name only
/// counts if the program has that webhook, or if it is a default name and another process must be receiving the webhooks.
fn senders_of<'r>(program: &Program, route: &'r Route) -> Vec<&'r str> {
    let own = program.senders_at(&route.address);
    let is_sender = |name: &str| {
        if own.is_empty() {
            DEFAULT_SENDERS.contains(&name)
        } else {
            own.contains(name)
        }
    };
    let names = route.patterns.iter().map(|pattern| split_sender(pattern).0);
    names.filter(|name| !name.is_empty() && is_sender(name)).collect()
}

/// Whether the consumer has claims, and none of them is from one of these senders.
async fn has_only_other_claims<DB: Backend>(
    pool: &Pool<DB>,
    consumer: &str,
    senders: &BTreeSet<String>,
) -> Result<bool, Error> {
    let mut prefixes = Vec::new();
    for sender in senders {
        prefixes.extend(SEPARATORS.map(|separator| format!("{sender}{separator}")));
    }

    // Read the consumer's first key, and the first one after each prefix. Unlike LIKE, that is one step in the primary key
    // under any collation.
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let mut selects = Vec::new();
    for table in claim_tables(&mut guard).await? {
        for start in prefixes.iter().map(String::as_str).chain([""]) {
            selects.push(format!(
                "SELECT message_id FROM {table} WHERE consumer = {} AND message_id > {} ORDER BY message_id LIMIT 1",
                DB::SYNTAX.literal(consumer),
                DB::SYNTAX.literal(start)
            ));
        }
    }
    let keys = autonomous::run(&mut guard, &selects.join("; ")).await?.rows;
    for key in &keys {
        let key = key.text(0).map_err(failed)?;
        if prefixes.iter().any(|prefix| key.starts_with(prefix)) {
            return Ok(false);
        }
    }
    Ok(!keys.is_empty())
}
