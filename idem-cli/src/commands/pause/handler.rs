//! `idem pause --handler` and `idem resume --handler` without a consumer, which act on all the handler's sources.

use std::collections::BTreeSet;

use idem::Backend;
use idem::internal::HandlerSources;
use idem::operator::{Applied, Disposition};
use idem::replicas::{Address, PauseOptions, Replicas};
use serde_json::{Value, json};

use super::repeats::Repeats;
use super::texts::{DELAY, NOT_PAUSED, RIGHTS, START_FIRST, others_wait};
use crate::args::PauseArgs;
use crate::commands::action::{actions, explain, unrecorded};
use crate::database::Database;
use crate::failure::{Code, Failure};
use crate::report::Report;
use crate::text;

pub(super) async fn pause<DB: Backend>(
    database: &Database<DB>,
    args: &PauseArgs,
    options: PauseOptions<'_>,
) -> Result<Report, Failure> {
    let handler = args.handler.as_deref().unwrap_or_default();
    let replicas = Replicas::read(&database.pool).await.map_err(database.explain(RIGHTS))?;
    let (service, sources) = find(&replicas, handler, args.service.as_deref())?;
    let applied = actions(database).pause_handler(&service, handler, options).await;
    let applied = applied.map_err(explain(database.explain(RIGHTS), &[]))?;
    let all = &sources.paused | &sources.unpaused;
    let others = others_wait(&replicas, Some(handler), options);
    let result = format!("paused on {}; {DELAY}{others}", names(&all));
    report(database, handler, &result, &all, &applied).await
}

pub(super) async fn resume<DB: Backend>(database: &Database<DB>, args: &PauseArgs) -> Result<Report, Failure> {
    let handler = args.handler.as_deref().unwrap_or_default();
    let replicas = Replicas::read(&database.pool).await.map_err(database.explain(RIGHTS))?;
    let (service, HandlerSources { paused, .. }) = find(&replicas, handler, args.service.as_deref())?;
    let applied = actions(database).resume_handler(&service, handler).await;
    let applied = applied.map_err(explain(database.explain(RIGHTS), &[]))?;
    if applied.count(Disposition::Done) == 0 {
        return Ok(report(database, handler, NOT_PAUSED, &paused, &applied)
            .await?
            .yes_if(false));
    }
    let result = format!("resumed on {}", names(&paused));
    report(database, handler, &result, &paused, &applied).await
}

/// Returns a line that names the other sources of a handler that was paused at one address, if it still runs on any.
pub(super) fn still_runs(replicas: &Replicas, paused: &Address, handler: &str) -> Option<String> {
    let mut others = replicas.sources_of(handler).remove(paused.service.as_str())?.unpaused;
    others.remove(paused);
    if others.is_empty() {
        return None;
    }
    Some(format!(
        "\nit still runs on {}; to pause it on every source, run `idem pause --handler {}`",
        names(&others),
        text::shown(handler)
    ))
}

fn names(sources: &BTreeSet<Address>) -> String {
    let name = |source: &Address| format!("`{}`", text::shown(&source.consumer));
    sources.iter().map(name).collect::<Vec<_>>().join(", ")
}

async fn report<DB: Backend>(
    database: &Database<DB>,
    handler: &str,
    result: &str,
    sources: &BTreeSet<Address>,
    applied: &Applied,
) -> Result<Report, Failure> {
    let repeats = Repeats::count(database, Some(handler)).await;
    let source =
        |source: &Address| json!({ "service": source.service, "consumer": source.consumer, "queue": source.queue });
    let document = json!({
        "consumer": null,
        "handler": handler,
        "calls_to_repeat": repeats.calls,
        "sources": sources.iter().map(source).collect::<Value>(),
        "changed": applied.count(Disposition::Done) > 0,
        "recorded": applied.is_recorded,
    });
    let text = format!("`{}`: {result}{repeats}{}", text::shown(handler), unrecorded(applied));
    Report::new(text, &document)
}

/// Finds the service that has the handler, with its sources. Fails with a list of choices if none or several have it.
fn find(replicas: &Replicas, handler: &str, wanted: Option<&str>) -> Result<(String, HandlerSources), Failure> {
    let mut services = replicas.sources_of(handler);
    let option = |service| format!("--service '{service}'");
    let mut choices: Vec<String> = services.keys().map(option).collect();
    services.retain(|service, _| wanted.is_none_or(|wanted| wanted == *service));

    let what = match (services.pop_first(), services.is_empty()) {
        (Some((service, sources)), true) => return Ok((service.to_owned(), sources)),
        (Some(_), false) => "several services have this handler",
        (None, _) => "no process has reported such a handler",
    };
    if choices.is_empty() {
        let consumers = replicas.processes.iter().flat_map(|process| &process.consumers);
        let handlers = consumers.flat_map(|consumer| &consumer.handlers);
        let known: BTreeSet<&String> = handlers.map(|handler| &handler.consumer).collect();
        choices.extend(known.into_iter().cloned());
    }
    let remedy = match &choices[..] {
        [] => START_FIRST.to_owned(),
        choices => format!("choose from {}", text::list(choices)),
    };
    Err(Failure::new(Code::No, format!("{what}; nothing was changed")).remedy(remedy))
}
