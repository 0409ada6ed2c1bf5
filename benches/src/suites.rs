//! Says which contenders each suite compares, and under which conditions.

use std::time::Duration;

use anyhow::Result;

use crate::database::{Kind, Pool, Scratch, Setup, on};
use crate::measure::Contender;
use crate::report::Report;
use crate::settings::setting;
use crate::task::Ids;
use crate::way::Way;

/// Runs one suite on one database. `chosen` has the words that select parts of the suite.
#[cfg_attr(
    not(feature = "service"),
    expect(unused_variables, reason = "no other suite has parts")
)]
pub(crate) async fn run(suite: &str, kind: Kind, chosen: &[String]) -> Result<()> {
    let variable = match suite {
        "pair" | "link" | "publishing" => "delay in µs",
        "pools" => "connections",
        "pruning" => "claims per chunk",
        "growth" => "million claims",
        _ => "tasks",
    };
    let mut report = Report::new(format!("{suite}-{}", kind.name()), variable);
    let scratch = Scratch::new(kind).await?;
    let result = match suite {
        #[cfg(feature = "observe")]
        "observing" => crate::observing::run(&scratch).await,
        "coalesce" => Box::pin(crate::coalescing::run(&scratch)).await,
        "pair" => pair(&mut report, &scratch).await,
        #[cfg(feature = "features")]
        "features" => Box::pin(crate::features::run(kind, chosen)).await,
        "single" => by_tasks(&mut report, &scratch, &[1, 8], &singles(kind), Ids::Ordered).await,
        "duplicates" => {
            let ways = [Way::ByHand, Way::Pool, Way::Worker, Way::Memory];
            by_tasks(&mut report, &scratch, &[8], &ways, Ids::Repeated).await
        }
        "tasks" => {
            by_tasks(
                &mut report,
                &scratch,
                &[1, 2, 4, 8, 16],
                &[Way::ByHand, Way::Pool, Way::Worker],
                Ids::Ordered,
            )
            .await
        }
        "batches" if kind == Kind::Postgres => {
            let ways = [&[Way::Pool], &Way::BATCHES[..]].concat();
            by_tasks(&mut report, &scratch, &[4], &ways, Ids::Ordered).await
        }
        "link" if kind != Kind::Sqlite => link(&mut report, &scratch).await,
        "effects" if kind != Kind::Sqlite => crate::effects::run(&scratch).await,
        "publishing" if kind != Kind::Sqlite => publishing(&mut report, &scratch).await,
        #[cfg(feature = "relay")]
        "relay" => Box::pin(crate::relay::under_strain(&scratch)).await,
        #[cfg(feature = "relay")]
        "backlog" => Box::pin(crate::relay::by_size(&scratch)).await,
        #[cfg(feature = "service")]
        "service" => Box::pin(crate::service::run(&scratch, chosen)).await,
        #[cfg(feature = "service")]
        "inbox" => Box::pin(crate::inbox::run(&scratch, chosen)).await,
        #[cfg(feature = "service")]
        "rates" => Box::pin(crate::rates::run(&scratch)).await,
        "pools" => pools(&mut report, &scratch).await,
        "pruning" => pruning(&mut report, &scratch).await,
        "growth" => {
            let empty = Scratch::new(kind).await?;
            let result = growth(&mut report, &empty, &scratch).await;
            result.and(empty.remove().await)
        }
        _ => Ok(()),
    };
    result.and(scratch.remove().await)?;
    report.save()
}

/// The ways to deliver one new message.
pub(crate) fn singles(kind: Kind) -> Vec<Way> {
    let mut ways = vec![
        Way::ByHand,
        Way::ByHandHeld,
        Way::Pool,
        Way::Held,
        Way::Worker,
        Way::ClaimOnly,
    ];
    if kind == Kind::Postgres {
        ways.extend([Way::StatementByHand, Way::StatementOnPool, Way::StatementOnWorker]);
    }
    ways
}

async fn by_tasks(report: &mut Report, scratch: &Scratch, tasks: &[u32], ways: &[Way], ids: Ids) -> Result<()> {
    for &tasks in tasks {
        report
            .compare(tasks, &contenders(scratch, Setup::of(tasks), ways, ids)?)
            .await?;
    }
    Ok(())
}

/// The attribute against the code that it replaces. SQLite has one writer and no network.
async fn pair(report: &mut Report, scratch: &Scratch) -> Result<()> {
    let (tasks, delays): (u32, &[u32]) = match scratch.kind {
        Kind::Sqlite => (1, &[0]),
        _ => (8, &[0, 1000]),
    };
    for &delay in delays {
        let setup = Setup {
            delay: Duration::from_micros(delay.into()),
            ..Setup::of(tasks)
        };
        let ways = [Way::ByHand, Way::Pool, Way::Held, Way::Workers, Way::WorkersInTasks];
        report
            .compare(delay, &contenders(scratch, setup, &ways, Ids::Ordered)?)
            .await?;
    }
    Ok(())
}

async fn link(report: &mut Report, scratch: &Scratch) -> Result<()> {
    let mut ways = vec![Way::ByHand, Way::Pool, Way::Held, Way::Worker];
    if scratch.kind == Kind::Postgres {
        ways.extend([Way::StatementOnPool, Way::StatementOnWorker]);
    }
    for delay in [200, 800, 2000] {
        let setup = Setup {
            delay: Duration::from_micros(delay.into()),
            ..Setup::of(8)
        };
        report
            .compare(delay, &contenders(scratch, setup, &ways, Ids::Ordered)?)
            .await?;
    }
    Ok(())
}

/// No relay runs, so this is the handler's cost alone.
async fn publishing(report: &mut Report, scratch: &Scratch) -> Result<()> {
    on!(&scratch.pool, |pool| idem::Outbox::new(pool).migrate().await?);
    for delay in [0, 800] {
        let setup = Setup {
            delay: Duration::from_micros(delay.into()),
            ..Setup::of(32)
        };
        let ways = [Way::Pool, Way::Publishing, Way::PublishingByHand];
        report
            .compare(delay, &contenders(scratch, setup, &ways, Ids::Ordered)?)
            .await?;
    }
    Ok(())
}

/// A task for each connection. Workers close their connections, so they get their own pool.
fn contenders(scratch: &Scratch, setup: Setup, ways: &[Way], ids: Ids) -> Result<Vec<Contender>> {
    let shared = scratch.connect(setup)?;
    let of_workers = scratch.connect(setup)?;
    let contender = |&way| {
        let is_worker = matches!(
            way,
            Way::Worker | Way::StatementOnWorker | Way::Batch | Way::BatchOfStatements
        );
        Contender {
            ids,
            ..Contender::new(way, if is_worker { &of_workers } else { &shared }, setup.connections)
        }
    };
    Ok(ways.iter().map(contender).collect())
}

/// Eight tasks that deliver on a pool.
fn eight(name: &str, scratch: &Scratch, setup: Setup) -> Result<Contender> {
    Ok(Contender {
        name: name.to_owned(),
        ..Contender::new(Way::Pool, &scratch.connect(setup)?, 8)
    })
}

async fn pools(report: &mut Report, scratch: &Scratch) -> Result<()> {
    for connections in [1, 2, 8] {
        let setup = Setup::of(connections);
        let untested = Setup {
            test_before_acquire: false,
            ..setup
        };
        let both = [
            eight("sqlx's defaults", scratch, setup)?,
            eight("test_before_acquire(false)", scratch, untested)?,
        ];
        report.compare(connections, &both).await?;
    }
    Ok(())
}

/// SQLite has only one writer.
fn best_setup(scratch: &Scratch) -> Setup {
    Setup::of(if scratch.kind == Kind::Sqlite { 1 } else { 9 })
}

async fn pruning(report: &mut Report, scratch: &Scratch) -> Result<()> {
    scratch.fill(0..2000).await?;
    for chunk in [500, 2000, 5000] {
        let setup = best_setup(scratch);
        let beside = Contender {
            pruning: Some(chunk),
            ..eight("beside the pruner", scratch, setup)?
        };
        report
            .compare(chunk, &[eight("alone", scratch, setup)?, beside])
            .await?;
    }
    Ok(())
}

async fn growth(report: &mut Report, empty: &Scratch, full: &Scratch) -> Result<()> {
    let most = setting("IDEM_BENCH_MILLIONS", 50)?.max(1);
    let mut filled = 0;
    for millions in [1, 10].into_iter().filter(|&millions| millions < most).chain([most]) {
        full.fill(filled * 1000..millions * 1000).await?;
        filled = millions;
        let setup = best_setup(full);
        let random = Contender {
            ids: Ids::Scattered(millions * 1_000_000),
            ..eight("random ids", full, setup)?
        };
        report
            .compare(
                millions,
                &[
                    eight("a new table", empty, setup)?,
                    eight("ordered ids", full, setup)?,
                    random,
                ],
            )
            .await?;
    }
    Ok(())
}
