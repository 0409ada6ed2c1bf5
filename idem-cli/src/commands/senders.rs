//! Tells an operator who has typed a webhook's own id under which id it is stored.

use idem::declarations::Records;
use idem::operator::Shape;
use idem::{Backend, DeadLetters, effects, failures, inbox};

use crate::args::{Command, DeadAction, EffectsAction, InboxAction};
use crate::database::Database;
use crate::{terminal, text};

/// The most consumers whose claims are searched.
const MOST_CONSUMERS: usize = 1000;

/// Prints a note for each id that the command looks up, if a webhook with that id is stored under its sender's name. The
/// command itself still matches exactly.
pub(super) async fn note_stored_ids<DB: Backend>(database: &Database<DB>, command: &Command) {
    let ids = ids_of(command);
    if ids.is_empty() {
        return;
    }
    let records = Records::read(&database.pool).await.unwrap_or_default();
    for id in ids.into_iter().take(20) {
        for stored in find(database, records.stored_ids(id)).await {
            terminal::note(format_args!(
                "note: the webhook `{}` is stored as `{}`, with its sender's name; look it up under that id",
                text::shown(id),
                text::shown(&stored)
            ));
        }
    }
}

fn ids_of(command: &Command) -> Vec<&str> {
    let id = match command {
        Command::Erase(args) => return args.keys.iter().map(String::as_str).collect(),
        Command::Show(args) => Some(args.key()),
        Command::Forget(args) if args.since.is_none() => Some(args.claim.key()),
        Command::Trace { key } => Some(key.as_str()),
        Command::History { key, .. } => key.as_deref(),
        Command::Effects(EffectsAction::List(args)) => args.message.as_deref(),
        Command::Inbox(InboxAction::List { filter, .. }) => filter.id.as_deref(),
        Command::Inbox(InboxAction::Run(args) | InboxAction::Drop(args)) => args.filter.id.as_deref(),
        Command::Dead(DeadAction::List { filter, .. } | DeadAction::Groups(filter)) => filter.key.as_deref(),
        Command::Dead(DeadAction::Replay(args)) => args.change.filter.key.as_deref(),
        Command::Dead(DeadAction::Drop(args) | DeadAction::Archive(args)) => args.change.filter.key.as_deref(),
        _ => None,
    };
    Vec::from_iter(id)
}

/// Returns those of these ids that have a claim, a waiting message, a dead letter or an effect. A table that cannot be read
/// counts as empty.
pub(super) async fn find<DB: Backend>(database: &Database<DB>, ids: Vec<String>) -> Vec<String> {
    let pool = &database.pool;
    let operator = &database.operator;
    let mut claims = Vec::new();
    for table in operator.shape().await.iter().flat_map(Shape::tables) {
        let consumers = operator.consumers(table, MOST_CONSUMERS).await.unwrap_or_default();
        claims.extend(operator.find_among(table, &consumers, &ids).await.unwrap_or_default());
    }

    let mut found = Vec::new();
    for id in ids {
        let is_stored = claims.iter().any(|claim| claim.key == id)
            || has_rows(inbox::Filter::all().id(&id).list(pool, 1).await)
            || has_rows(DeadLetters::new(pool).list(&failures::Filter::all().key(&id), 1).await)
            || has_rows(effects::Ledger::new(pool).of_message(&id).await);
        if is_stored {
            found.push(id);
        }
    }
    found
}

fn has_rows<T>(rows: Result<Vec<T>, idem::Error>) -> bool {
    rows.is_ok_and(|rows| !rows.is_empty())
}
