//! Pauses and resumes a consumer or a handler on all replicas, and dismisses processes that are gone.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::syntax::one_of;
use crate::backend::tables::HISTORY_TABLE;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::queries::read_all;
use crate::features::history::entry::Action;
use crate::features::history::recorder::Subject;
use crate::features::replicas::Process;
use crate::features::replicas::owed::{away_but_not_meant, gone_with_handler};
use crate::features::replicas::statements::name;
use crate::features::replicas::{Address, Pause, PauseOptions, Replicas};
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Disposition, ObjectionKind};
use crate::protocol::autonomous::{self, Transaction};
use crate::protocol::connection::ConnectionGuard;

/// The maximum length of the reason for a pause.
const MOST_BYTES: usize = 500;

const HANDLER_NAMES: &str = "a handler's name is the `consumer` of its attribute; `idem status` lists them";

/// These actions have no planning step, because they change no message and can be reversed.
#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Pauses a consumer on every replica, or only its handler with this `consumer`, until it is
    /// [resumed](Self::resume). Within five seconds, no delivery and no replay starts any more. A second pause replaces
    /// the first one's reason and [options](PauseOptions).
    ///
    /// It objects if no process has reported such a consumer or handler, or if the reason has more than 500 bytes.
    pub async fn pause(
        &self,
        address: &Address,
        handler: Option<&str>,
        options: impl Into<PauseOptions<'_>>,
    ) -> Result<Applied, ActionError> {
        let options = options.into();
        let why = options.why;
        check_reason(why)?;
        if !is_reported(&Replicas::read(&self.pool).await?, address, handler) {
            let handler = handler.map_or_default(|name| format!(" with the handler `{name}`"));
            let what = format!("no process has reported a source `{}`{handler}", address.consumer);
            return Err(ObjectionKind::Missing.because(what, HANDLER_NAMES).into());
        }
        let upsert = insert_pause::<DB>([address], handler, &self.who, options);
        self.change_replicas(upsert, Action::Pause, handler.or(Some(&address.consumer)), why)
            .await
    }

    /// Ends a [pause](Self::pause). Resuming a consumer leaves the pauses of its single handlers in place. The one item
    /// of the result is [`Disposition::Already`] if there was no such pause.
    pub async fn resume(&self, address: &Address, handler: Option<&str>) -> Result<Applied, ActionError> {
        let [service, consumer, queue, name] = key::<DB>(address, handler);
        let delete = format!(
            "DELETE FROM idem_pauses WHERE service = {service} AND consumer = {consumer} AND queue = {queue} \
             AND handler = {name}"
        );
        self.change_replicas(delete, Action::Resume, handler.or(Some(&address.consumer)), "")
            .await
    }

    /// [Pauses](Self::pause) a handler on every source that any process of this service has reported with it, whether or
    /// not that process still runs. A source that is reported later is not paused.
    pub async fn pause_handler(
        &self,
        service: &str,
        handler: &str,
        options: impl Into<PauseOptions<'_>>,
    ) -> Result<Applied, ActionError> {
        let options = options.into();
        let why = options.why;
        check_reason(why)?;
        let replicas = Replicas::read(&self.pool).await?;
        let Some(sources) = replicas.sources_of(handler).remove(service) else {
            let what = format!("no process of `{service}` has reported a handler `{handler}`");
            return Err(ObjectionKind::Missing.because(what, HANDLER_NAMES).into());
        };

        // A pause always belongs to one source, so write a row for each.
        let addresses = sources.paused.iter().chain(&sources.unpaused);
        let upsert = insert_pause::<DB>(addresses, Some(handler), &self.who, options);
        self.change_replicas(upsert, Action::Pause, Some(handler), why).await
    }

    /// Ends a handler's pauses on all sources of this service. The pauses of whole sources stay.
    pub async fn resume_handler(&self, service: &str, handler: &str) -> Result<Applied, ActionError> {
        let [service, own] = [service, handler].map(|text| DB::SYNTAX.literal(&name(text)));
        let delete = format!("DELETE FROM idem_pauses WHERE service = {service} AND handler = {own} AND handler <> ''");
        self.change_replicas(delete, Action::Resume, Some(handler), "").await
    }

    /// Returns the handlers and consumers that were resumed within this time, each with how long ago. There are none without the
    /// history.
    #[doc(hidden)]
    pub async fn resumed_within(&self, time: Duration) -> Result<Vec<(String, Duration)>, Error> {
        let now = DB::SYNTAX.now;
        let select = format!(
            "SELECT consumer, {now} - acted_at FROM idem_history WHERE acted_at >= (SELECT {now} - {}) AND action = '{}'",
            time.as_millis(),
            Action::Resume.name()
        );
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let found = autonomous::run_if_possible(&mut guard, &HISTORY_TABLE, select).await?;
        read_all(&found.unwrap_or_default(), |row| {
            Ok((row.text(0)?, span(row.number(1)?)))
        })
    }

    /// Forgets the processes that stopped or are silent, of one service or of all services. The other replicas then
    /// stop keeping messages for the handlers of those processes, and the processes are no longer reported as missing.
    /// A process that is still alive reappears with its next report.
    ///
    /// If a whole program is away from a source that it shares, and another one has something to dismiss too, the first may
    /// come back. Its processes stay, as [`Disposition::Away`], until you [name it](Self::dismiss_program).
    pub async fn dismiss_processes(&self, service: Option<&str>) -> Result<Applied, ActionError> {
        let all = self.processes_of(service).await?;
        let spared = away_but_not_meant(&all);
        let gone = all.iter().filter(|process| !process.presence.is_live());
        let (away, gone): (Vec<_>, Vec<_>) = gone.partition(|process| spared.contains(&process.id));
        let mut applied = self.dismiss(&gone).await?;
        let away = away.iter().map(|process| (process.id, Disposition::Away));
        applied.items.extend(away);
        Ok(applied)
    }

    /// Like [`dismiss_processes`](Self::dismiss_processes), for the one program that has a handler with this `consumer`. It
    /// objects if none of that program's processes is gone.
    pub async fn dismiss_program(&self, service: Option<&str>, handler: &str) -> Result<Applied, ActionError> {
        let all = self.processes_of(service).await?;
        let gone = gone_with_handler(&all, handler);
        if gone.is_empty() {
            let what = format!("no stopped or silent process has the handler `{handler}`");
            return Err(ObjectionKind::Missing.because(what, HANDLER_NAMES).into());
        }
        self.dismiss(&gone).await
    }

    async fn processes_of(&self, service: Option<&str>) -> Result<Vec<Process>, Error> {
        let mut all = Replicas::read(&self.pool).await?.processes;
        all.retain(|process| service.is_none_or(|service| process.service == service));
        Ok(all)
    }

    async fn dismiss(&self, gone: &[&Process]) -> Result<Applied, ActionError> {
        if gone.is_empty() {
            return Ok(Applied::new(true));
        }
        let ids: Vec<i64> = gone.iter().map(|process| process.id).collect();
        let delete = format!("DELETE FROM idem_processes WHERE {}", one_of("id", &ids));
        let mut applied = self.change_replicas(delete, Action::Dismiss, None, "").await?;
        applied.items = ids.into_iter().map(|id| (id, Disposition::Done)).collect();
        Ok(applied)
    }

    /// Runs `statement`, and records it in the history in the same transaction. If the statement changes no row,
    /// nothing is recorded and the result is `Already`.
    async fn change_replicas(
        &self,
        statement: String,
        action: Action,
        consumer: Option<&str>,
        why: &str,
    ) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Replicas).await?;
        let subject = Subject {
            consumer: consumer.map(name),
            ..Subject::default()
        };
        let mut tx = Transaction::begin(&self.pool).await?;
        let changed = async {
            if DB::query(tx.connection(), statement).await?.changed == 0 {
                return Ok(Disposition::Already);
            }

            // A history record holds an old and a new value. Store the operator's reason as the new one.
            let data = [&[], why.as_bytes()];
            recorder
                .write_with::<DB>(tx.connection(), action, &subject, data)
                .await?;
            Ok(Disposition::Done)
        };
        let changed = changed.await;
        let mut applied = Applied::new(recorder.is_active);
        applied.items.push((0, tx.end(changed, Error::at_replicas).await?));
        Ok(applied)
    }
}

fn check_reason(why: &str) -> Result<(), ActionError> {
    if why.len() > MOST_BYTES {
        let what = format!("the reason is longer than {MOST_BYTES} bytes");
        return Err(ObjectionKind::Invalid.because(what, "shorten it").into());
    }
    Ok(())
}

/// Builds the statement that adds a pause for each address, or replaces the options of an existing pause.
pub(super) fn insert_pause<'a, DB: Backend>(
    addresses: impl IntoIterator<Item = &'a Address>,
    handler: Option<&str>,
    who: &str,
    options: PauseOptions<'_>,
) -> String {
    let sql = DB::SYNTAX;
    let who = sql.literal(who);
    let reason = sql.literal(options.why);
    let version = Pause::version(options.overtake);
    let row = |address| {
        let key = key::<DB>(address, handler).join(", ");
        format!("({key}, {version}, {}, {who}, {reason})", sql.now)
    };
    let rows: Vec<String> = addresses.into_iter().map(row).collect();
    format!(
        "INSERT INTO idem_pauses (service, consumer, queue, handler, version, paused_at, actor, reason) \
         VALUES {} {} version = {version}, actor = {who}, reason = {reason}",
        rows.join(", "),
        (sql.or_update)("service, consumer, queue, handler"),
    )
}

/// Whether any process has reported a consumer at this address, and also this handler if one is given.
fn is_reported(replicas: &Replicas, address: &Address, handler: Option<&str>) -> bool {
    let mut consumers = (replicas.processes.iter()).flat_map(|process| {
        process
            .consumers
            .iter()
            .filter(|consumer| process.address(consumer) == *address)
    });
    consumers
        .any(|consumer| handler.is_none_or(|name| consumer.handlers.iter().any(|reported| reported.consumer == name)))
}

/// Returns the primary key of a pause as SQL literals: service, consumer, queue and handler.
fn key<DB: Backend>(address: &Address, handler: Option<&str>) -> [String; 4] {
    let handler = name(handler.unwrap_or_default());
    [&address.service, &address.consumer, &address.queue, &handler].map(|text| DB::SYNTAX.literal(text))
}
