//! What the suites `service` and `inbox` share: they time how long a backlog takes to drain, and compare the rates.

pub(crate) mod clock;
pub(crate) mod handlers;
pub(crate) mod work;

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use idem_consume::service::Router;
use idem_consume::{Consumer, Service};
use sqlx::{PgPool, Postgres};

use crate::database::{Pool, Scratch, Setup};
use crate::report::spread;
use crate::settings::setting;

/// The connections that each contender works on.
pub(crate) const CONNECTIONS: u32 = 8;
/// The connections that a service leaves to the rest of its program by default.
pub(crate) const RESERVE: u32 = 2;

/// Routes all of a consumer's messages to one handler.
pub(crate) type Routes = fn(Consumer) -> Router<Postgres, ()>;

/// Changes a service's settings.
pub(crate) type Settings = fn(Service<Postgres>) -> Service<Postgres>;

/// Opens all connections of a new pool, so that no turn has to.
pub(crate) async fn connect(scratch: &Scratch, setup: Setup) -> Result<PgPool> {
    let Pool::Postgres(pool) = scratch.connect(setup)? else {
        bail!("this suite needs PostgreSQL");
    };
    futures_util::future::try_join_all((0..setup.connections).map(|_| pool.acquire())).await?;
    Ok(pool)
}

/// Runs a service for as long as the measurement takes. Like the hand-written code, it neither relays nor prunes.
pub(crate) async fn serve<DB: idem::Backend, T>(
    pool: &sqlx::Pool<DB>,
    router: Router<DB, ()>,
    measure: impl Future<Output = Result<T>>,
) -> Result<T> {
    serve_with(pool, router, Service::relay_elsewhere, measure).await
}

/// The settings of [`serve`], for a service that keeps its finished messages.
pub(crate) fn keeping<DB: idem::Backend>(service: Service<DB>) -> Service<DB> {
    service.relay_elsewhere().keep_finished(Duration::from_hours(24))
}

/// Like [`serve`], with other settings, which have to say what the service does about events.
pub(crate) async fn serve_with<DB: idem::Backend, T>(
    pool: &sqlx::Pool<DB>,
    router: Router<DB, ()>,
    settings: impl FnOnce(Service<DB>) -> Service<DB>,
    measure: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut measured = None;
    // The doctor sees the whole program, and these checks object to the other suites' handlers and schemas.
    let service = Service::new(pool, "bench")
        .waive("growth")
        .waive("tenants")
        .waive("shared-consumer")
        .consume(router);
    let stop = async { measured = Some(measure.await) };
    Box::pin(settings(service).pruner(None).run_until(stop)).await?;
    measured.context("the service has ended early")?
}

/// Scales the length of a backlog by `IDEM_BENCH_PERCENT`.
pub(crate) fn scaled(messages: u32) -> Result<u32> {
    Ok((messages.saturating_mul(setting("IDEM_BENCH_PERCENT", 100)?) / 100).max(1))
}

/// Whether the command line selects this word. If it names none of the alternatives, it selects them all.
pub(crate) fn is_chosen<'a>(word: &str, mut alternatives: impl Iterator<Item = &'a str>, chosen: &[String]) -> bool {
    let is_named = |word: &str| chosen.iter().any(|chosen| chosen == word);
    is_named(word) || !alternatives.any(is_named)
}

/// One contender's line in a table.
pub(crate) struct Line {
    pub(crate) name: String,
    pub(crate) messages: u32,
    /// The lines that this one is compared with in the last columns.
    pub(crate) rivals: Vec<Option<usize>>,
}

/// Gives each line a turn in each round, and prints the ratios to the first line and to each line's rivals. Every second
/// round has the reverse order. `turn` gets the numbers of the round and of the line, and returns the seconds it timed.
pub(crate) async fn compare(
    title: &str,
    headings: &[&str],
    lines: &[Line],
    mut turn: impl AsyncFnMut(u32, usize) -> Result<f64>,
) -> Result<()> {
    let mut rates = vec![Vec::new(); lines.len()];
    let mut order: Vec<usize> = (0..lines.len()).collect();
    for round in 0..setting("IDEM_BENCH_ROUNDS", 7)?.max(1) {
        for &index in &order {
            let Line { name, messages, .. } = &lines[index];
            let seconds = turn(round, index).await.with_context(|| format!("{title}: {name}"))?;
            rates[index].push(f64::from(*messages) / seconds);
        }
        order.reverse();
    }
    println!("\n## {title}\n");
    print!("| | messages | messages/s | ratio to by hand |");
    for heading in headings {
        print!(" ratio to {heading} |");
    }
    println!("\n|---|---|---|---|{}", "---|".repeat(headings.len()));
    for (Line { name, messages, rivals }, own) in lines.iter().zip(&rates) {
        let ratio = |other: usize| {
            let [low, median, high] = spread(own.iter().zip(&rates[other]).map(|(own, other)| own / other));
            format!("{median:.2} ({low:.2} to {high:.2})")
        };
        let rate = spread(own.iter().copied())[1];
        print!("| {name} | {messages} | {rate:.0} | {} |", ratio(0));
        for rival in rivals {
            print!(" {} |", rival.map_or_default(ratio));
        }
        println!();
    }
    Ok(())
}
