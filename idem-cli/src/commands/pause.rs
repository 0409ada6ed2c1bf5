//! `idem pause` and `idem resume` act on all replicas, and `idem dismiss` forgets those that are gone.

mod handler;
mod repeats;
mod texts;

use std::collections::BTreeSet;

use idem::Backend;
use idem::operator::{Applied, Disposition};
use idem::replicas::{Address, PauseOptions, Replicas};
use serde_json::json;

use self::repeats::Repeats;
use super::action::{actions, explain, unrecorded};
use crate::args::PauseArgs;
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::text;

use texts::{DELAY, NOT_PAUSED, RIGHTS, START_FIRST, others_wait};

pub(super) async fn pause<DB: Backend>(
    database: &Database<DB>,
    args: &PauseArgs,
    options: PauseOptions<'_>,
) -> Result<Report, Failure> {
    let Some(consumer) = &args.consumer else {
        return handler::pause(database, args, options).await;
    };
    let replicas = Replicas::read(&database.pool).await.map_err(database.explain(RIGHTS))?;
    let address = find(&replicas, consumer, args)?;
    let applied = actions(database)
        .pause(&address, args.handler.as_deref(), options)
        .await;
    let applied = applied.map_err(explain(database.explain(RIGHTS), &[]))?;
    let rest = args
        .handler
        .as_ref()
        .and_then(|name| handler::still_runs(&replicas, &address, name));
    let others = others_wait(&replicas, args.handler.as_deref(), options);
    let result = format!("paused; {DELAY}{others}{}", rest.unwrap_or_default());
    report(database, args, &result, &applied).await
}

pub(super) async fn resume<DB: Backend>(database: &Database<DB>, args: &PauseArgs) -> Result<Report, Failure> {
    let Some(consumer) = &args.consumer else {
        return handler::resume(database, args).await;
    };
    let replicas = Replicas::read(&database.pool).await.map_err(database.explain(RIGHTS))?;
    let address = find(&replicas, consumer, args)?;
    let applied = actions(database).resume(&address, args.handler.as_deref()).await;
    let applied = applied.map_err(explain(database.explain(RIGHTS), &[]))?;
    if applied.count(Disposition::Done) > 0 {
        return report(database, args, "resumed", &applied).await;
    }

    // A script may resume each consumer after `idem adopt`, although one that is named after the namespace needs no pause.
    let is_as_adopted = actions(database).is_as_adopted(&address).await;
    if args.handler.is_none() && is_as_adopted.map_err(database.explain(RIGHTS))? {
        let result = "is already running, because `idem adopt` did not pause it";
        return report(database, args, result, &applied).await;
    }
    Ok(report(database, args, NOT_PAUSED, &applied).await?.yes_if(false))
}

pub(super) async fn dismiss<DB: Backend>(
    database: &Database<DB>,
    service: Option<&str>,
    handler: Option<&str>,
) -> Result<Report, Failure> {
    let applied = match handler {
        Some(handler) => actions(database).dismiss_program(service, handler).await,
        None => actions(database).dismiss_processes(service).await,
    };
    let applied = applied.map_err(explain(database.explain(RIGHTS), &[]))?;
    let processes = applied.count(Disposition::Done);
    let kept = applied.count(Disposition::Away);
    let count = |number| text::count(number, "process", "processes");
    let mut text = format!("{}: dismissed{}", count(processes), unrecorded(&applied));
    if kept > 0 {
        text = format!(
            "{text}\n{}: kept, because a program that is merely away would lose messages. Name the one that is gone for good \
             with `idem dismiss --handler NAME`",
            count(kept)
        );
    }
    let document = json!({ "processes": processes, "kept": kept, "recorded": applied.is_recorded });
    Ok(Report::new(text, &document)?.yes_if(kept == 0))
}

async fn report<DB: Backend>(
    database: &Database<DB>,
    args: &PauseArgs,
    result: &str,
    applied: &Applied,
) -> Result<Report, Failure> {
    let repeats = Repeats::count(database, args.handler.as_deref()).await;
    let name = text::shown(args.handler.as_deref().or(args.consumer.as_deref()).unwrap_or_default());
    let document = json!({
        "consumer": args.consumer,
        "handler": args.handler,
        "calls_to_repeat": repeats.calls,
        "changed": applied.count(Disposition::Done) > 0,
        "recorded": applied.is_recorded,
    });
    Report::new(format!("`{name}`: {result}{repeats}{}", unrecorded(applied)), &document)
}

/// Finds the consumer that the arguments name. Fails with a list of choices if none or several match.
fn find(replicas: &Replicas, consumer: &str, args: &PauseArgs) -> Result<Address, Failure> {
    // A consumer is identified by its address: its service, name and queue. Take those that processes report, and those
    // that are paused, so that a pause can be lifted although its process is gone.
    let reported = replicas.consumers(&[]).into_iter().map(|summary| summary.address);
    let known: BTreeSet<Address> = reported
        .chain(replicas.pauses.iter().map(|pause| pause.address.clone()))
        .collect();

    // `--service` and `--queue` only have to match if they are given.
    let fits = |wanted: &Option<String>, actual: &String| wanted.as_ref().is_none_or(|wanted| wanted == actual);
    let is_meant = |address: &&Address| {
        address.consumer == consumer && fits(&args.service, &address.service) && fits(&args.queue, &address.queue)
    };

    let meant: Vec<&Address> = known.iter().filter(is_meant).collect();
    let (what, choices) = match meant[..] {
        [address] => return Ok(address.clone()),
        [] => ("no process has reported such a source", Vec::from_iter(&known)),
        _ => ("several sources have this name", meant),
    };

    let choice = |address: &&Address| {
        text::shown(&format!(
            "{} --service '{}' --queue '{}'",
            address.consumer, address.service, address.queue
        ))
    };

    let remedy = match &choices.iter().map(choice).collect::<Vec<_>>()[..] {
        [] => START_FIRST.to_owned(),
        choices => format!("choose from {}", text::list(choices)),
    };

    Err(Failure::new(Code::No, format!("{what}; nothing was changed")).remedy(remedy))
}
