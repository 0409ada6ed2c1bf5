//! Creates a service's tables, and checks that its database suits it.

use idem::doctor::Severity;
use idem::internal::{FinishedMessages, Program, QueueName};
use idem::operator::{Operator, Refusal};
use idem::outbox::Filter;
use idem::replicas::{Consumer, Replicas};
use idem::{Backend, DeadLetters, Outbox};

use crate::error::{Error, describe};
use crate::health::finding::Finding;
use crate::service::builder::{Events, Settings};
use crate::service::health::NO_RELAY;
use crate::service::start::broker::CheckedLoop;
use crate::service::start::judge::{Judge, at_start};
use crate::testing;

/// The doctor's checks that report past events instead of wrong settings. Their errors do not prevent a start.
const ABOUT_THE_PAST: [&str; 16] = [
    "clock",
    "days",
    "effect-name",
    "effect-outcome",
    "effect-stranded",
    "growth",
    "inbox-lag",
    "letter-claim",
    "letter-replay",
    "letter-window",
    "outbox-dead",
    "outbox-lag",
    "outbox-owner",
    "outbox-refused",
    "outbox-schemas",
    "prune-lag",
];

/// Creates the tables of claims and dead letters, and those of the outbox if the service publishes.
pub(super) async fn create_tables<DB: Backend>(settings: &Settings<DB>) -> Result<(), Error> {
    if !settings.migrates {
        return Ok(());
    }
    let pool = &settings.pool;
    DeadLetters::new(pool).migrate().await.map_err(Error::Database)?;
    if !matches!(settings.events, Events::Nobody) {
        Outbox::new(pool).migrate().await.map_err(Error::Database)?;
    }
    Ok(())
}

/// Runs the doctor, once. Returns `Some` with the reason if a check could not run, and has to be repeated.
pub(super) async fn check_database<DB: Backend>(settings: &Settings<DB>) -> Result<Option<String>, Error> {
    let pool = &settings.pool;
    let judge = Judge::new(settings);
    let letters = DeadLetters::new(pool);
    let outbox = Outbox::new(pool);
    let publishes = !matches!(settings.events, Events::Nobody);

    // Try a write before the doctor's checks. During a failover the server is read-only for a while. Startup should
    // then wait and retry, but the doctor would report a wrong setting. No dead letter has the id 0, so this statement
    // changes nothing.
    if let Err(error) = letters.replay(&idem::failures::Filter::all().ids([0])).await
        && is_away(&error)
    {
        return Err(Error::Database(error));
    }

    let report = match &settings.events {
        Events::Relay(relay) => relay.doctor().await,
        Events::Nobody | Events::Elsewhere => idem::doctor(pool).await,
    };
    let mut findings = report.map_err(Error::Database)?.findings;
    // Drop the doctor's findings about changed handlers and their owners, which cover every program on this database. A
    // later step of startup checks this program's own handlers.
    findings.retain(|finding| !["changes", "owner"].contains(&finding.check));
    // Refuse a connection pooler that mishandles prepared statements, even if the user waived that check, because
    // idem's own statements are prepared too.
    if let Some(pooler) = findings
        .iter()
        .find(|finding| finding.check == "pooler" && finding.severity != Severity::Note)
    {
        return Err(Error::Settings(format!("the service failed to start:\n{pooler}")));
    }

    // The check for a pooler could not run, so have the caller try again, unless the user has waived it.
    let unchecked = findings.iter().find(|finding| finding.check == "pooler-unchecked");
    if let Some(unchecked) = unchecked
        && !judge.waives(unchecked.check)
    {
        return Ok(Some(format!(
            "{unchecked}\n  to start anyway: `waive(\"pooler-unchecked\")`"
        )));
    }

    // Fail on any remaining error that is not waived, and show the other findings in the health. Errors about past
    // events are only warnings, since refusing to start would not fix them.
    let severity = |finding: &idem::doctor::Finding| match finding.check {
        // Downgrade the finding about dead letters that wait for a replay to a note, because this service is about to
        // replay them.
        "letter-replay" => Severity::Note,
        check => at_start(finding.severity, ABOUT_THE_PAST.contains(&check)),
    };
    judge.judge(
        findings
            .iter()
            .map(|finding| (finding.check, severity(finding), finding)),
    )?;

    // Query the tables of dead letters and events directly, because the doctor reports a missing table only if a
    // handler declares that it needs it.
    letters.show(0).await.map_err(Error::Database)?;

    // The outbox has to exist only if the service publishes. If it does not publish, no events may be waiting there,
    // unless it is a web process, whose workers relay them.
    match (outbox.list(&Filter::all(), 1).await, publishes) {
        (Ok(events), false) if !events.is_empty() && settings.consumes => Err(Error::Settings(format!(
            "events are waiting in the outbox, but {NO_RELAY}"
        ))),
        (Err(error), true) => Err(Error::Database(error)),
        _ => Ok(None),
    }
}

/// Whether any consumer needs the inbox, or a web process sends there.
pub(super) fn uses_inbox<DB: Backend>(settings: &Settings<DB>, program: &Program) -> bool {
    program.sources.iter().any(|source| source.has_inbox) || !settings.inboxes_for_workers.is_empty()
}

/// Creates the inbox's table or checks that it exists, if the service uses it.
pub(super) async fn prepare_inbox<DB: Backend>(settings: &Settings<DB>, program: &Program) -> Result<(), Error> {
    if !uses_inbox(settings, program) {
        return Ok(());
    }

    // All inboxes share one table, so any name will do.
    let queue = idem::inbox::Queue::new(&settings.pool, "check");
    let prepared = if settings.migrates {
        queue.migrate().await
    } else {
        queue.check_table().await
    };
    let Err(error) = prepared else {
        return Ok(());
    };
    match program
        .sources
        .iter()
        .find(|source| source.has_inbox && !source.has_chosen)
    {
        Some(source) if !is_away(&error) => Err(Error::Settings(format!(
            "the failed messages of `{}` wait in the inbox, whose table cannot be used: {}. To do without it, call \
             `.wait_at_broker()` on the `Consumer`",
            source.address.name,
            describe(&error)
        ))),
        _ => Err(Error::Database(error)),
    }
}

/// Creates the table of finished messages if the service keeps any, and checks that it can be written.
pub(super) async fn prepare_finished<DB: Backend>(settings: &Settings<DB>) -> Result<(), Error> {
    if settings.keeps_finished.is_none() || !settings.consumes {
        return Ok(());
    }
    let table = FinishedMessages::new(&settings.pool);
    if settings.migrates {
        table.migrate().await.map_err(Error::Database)?;
    }
    table.check().await.map_err(Error::Database)
}

/// Refuses to relay into the service's own inbox by default while a program without that inbox relays too. A database has
/// one outbox, so this service would take events that are meant for the other program's publisher.
pub(super) async fn check_default_relay<DB: Backend>(settings: &Settings<DB>) -> Result<(), Error> {
    let Some(inbox) = &settings.default_publisher else {
        return Ok(());
    };

    // Skip the check in a test.
    if settings.settles {
        return Ok(());
    }
    // If the table of running processes cannot be read, assume that there are none. The loop that writes to that table
    // warns of the failure.
    let replicas = Replicas::read(&settings.pool).await.unwrap_or_default();
    let reads_inbox = |consumer: &Consumer| QueueName::read(&consumer.queue).inbox() == Some(inbox);
    let other = replicas.live().find(|process| {
        let relays = process.report.parts.iter().any(|part| part.name == "relay");
        relays && !process.consumers.iter().any(reads_inbox)
    });
    let Some(other) = other else {
        return Ok(());
    };
    Err(Error::Settings(format!(
        "a process of `{}` already relays this database's events, and this service would divert some of them into its \
         inbox `{inbox}`. Either call `relay_elsewhere()`, or call `publish_to` with the publisher that all events \
         should go to",
        other.service
    )))
}

/// Warns if a broker or the publisher is in memory, but the database is not.
pub(super) async fn check_memory<DB: Backend>(settings: &Settings<DB>, loops: &[CheckedLoop<DB>]) -> Result<(), Error> {
    let is_in_memory = loops
        .iter()
        .any(|checked| checked.runner.reader.system == testing::SYSTEM)
        || matches!(&settings.events, Events::Relay(relay) if relay.is_in_memory());

    // `settles` is set in a test, where losing messages at a stop does no harm.
    if !is_in_memory || settings.settles {
        return Ok(());
    }
    if Operator::new(&settings.pool)
        .shape()
        .await
        .map_err(Error::at_check)?
        .is_in_memory
    {
        return Ok(());
    }
    let finding = Finding::warning(
        "in-memory",
        "THIS SERVICE LOSES MESSAGES: its broker is in memory, but its database is not; whatever the broker holds at a \
         stop or a crash is gone, including committed events that have left the outbox",
        "use a real broker; in a test, call `run_until_settled`, or `waive(\"in-memory\")`",
    );
    Judge::new(settings).warn(&finding);
    Ok(())
}

/// Whether the database is only temporarily unavailable, so that startup should wait and retry. A missing privilege or
/// table does not count: deliveries wait for those, but at startup they are mistakes in the setup.
pub(super) fn is_away(error: &idem::Error) -> bool {
    if matches!(error, idem::Error::Unfit { .. }) {
        return false;
    }
    let mut causes = std::iter::successors(Some::<&dyn std::error::Error>(error), |error| error.source());
    match causes.find_map(|cause| cause.downcast_ref::<sqlx::Error>()) {
        Some(sqlx::Error::Database(error)) => match Refusal::of(&**error) {
            Some(Refusal::TooManyConnections | Refusal::NotReady | Refusal::ReadOnly | Refusal::Locked) => true,
            Some(_) => false,
            None => idem::is_transient(error.as_error()),
        },
        Some(sqlx::Error::PoolClosed | sqlx::Error::Configuration(_)) => false,
        _ => error.is_transient(),
    }
}
