//! Checks each request with `guard`, and then routes it to its page.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::Response;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::Backend;
use idem::operator::{EventAction, InboxAction};
use tokio::time::timeout;

use crate::access::Access;
use crate::app::App;
use crate::guard;
use crate::pages::{effects, handler, inbox, letters, message, outbox, overview};
use crate::problem::Problem;
use crate::reply::{self, Answer, Reply};
use crate::visit::Visit;

/// How long a visitor waits for the database.
const TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) async fn respond<DB: Backend>(app: Arc<App<DB>>, access: Arc<Access>, request: Request) -> Response {
    let (request, body) = request.into_parts();
    let mut visit = Visit {
        mode: app.mode.clone(),
        path: request.uri.path().to_owned(),
        ..Visit::default()
    };
    let response = guarded(app, &access, &request, body, &mut visit).await;
    reply::secured(response.unwrap_or_else(|problem| Reply::from_problem(&problem).into_response(&visit)))
}

/// Checks a request's path, host and visitor, and then answers it with its page. Fills in `visit` along the way. Gives
/// up waiting for the page after `TIMEOUT`.
async fn guarded<DB: Backend>(
    app: Arc<App<DB>>,
    access: &Access,
    request: &Parts,
    body: Body,
    visit: &mut Visit,
) -> Result<Response, Problem> {
    guard::locate(request, visit)?;

    // Serve the style sheet and the like to anyone, because the sign-in page needs them too.
    if let Some(asset) = reply::asset(&visit.path) {
        return Ok(asset);
    }

    guard::check_host(access, request)?;
    // `admit` returns a response if the visitor has to sign in, or has just done so.
    if let Some(response) = guard::admit(access, request, body, visit).await? {
        return Ok(response);
    }

    let is_change = request.method == Method::POST;
    if is_change {
        visit.require_changes()?;
    }

    // A `notice` parameter means that the visitor was redirected here after a change, so expire the cached list of
    // problems. Another process may have handled the change, and expired only its own cache.
    if visit.params.get("notice").is_some() {
        app.concerns.expire();
    }

    // Run the page in its own task. Otherwise closing the tab could cancel a change after its SQL but before it is
    // logged.
    let page = tokio::spawn(answer(app, visit.clone(), is_change));
    match timeout(TIMEOUT, page).await {
        Ok(Ok(answer)) => Ok(answer?.into_response(visit)),
        // The page has timed out or panicked. After a timeout its task keeps running, so a change may still commit.
        _ => {
            if is_change {
                Err(Problem::new(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "The database has not confirmed the change",
                    "The change may still be applied. Reload the page before you try again.",
                ))
            } else {
                Err(Problem::timed_out())
            }
        }
    }
}

/// Routes a request to its page, and runs that page. `is_change` is set for a POST.
async fn answer<DB: Backend>(app: Arc<App<DB>>, visit: Visit, is_change: bool) -> Answer {
    let path: Vec<&str> = visit.path.split('/').filter(|part| !part.is_empty()).collect();
    // Serve the overview, and requests to pause this process's loops, before taking a permit of `app.turns` below. They
    // then still work while other pages hang on the database and hold all permits.
    match (is_change, &path[..]) {
        (false, []) => return overview::show(&app, &visit).await,
        (true, ["loops"]) => return overview::pause::switch_loop(&app, &visit).await,
        _ => {}
    }

    // Limit how many pages query the database at once, because the console may share its pool with a service.
    let _turn = timeout(TIMEOUT, app.turns.acquire())
        .await
        .map_err(|_| Problem::timed_out())?;
    let page = if is_change {
        change(&app, &visit, &path)
    } else {
        read(&app, &visit, &path)
    };

    // Time the page out, so that a connection that died silently cannot hold the permit forever.
    let answer = timeout(TIMEOUT * 8, page.ok_or_else(no_page)?).await;
    answer.unwrap_or_else(|_| Err(Problem::timed_out()))
}

/// Returns the future that renders the page for a GET request, or `None` if there is no such page. `path` has the
/// segments of the URL's path.
fn read<'a, DB: Backend>(app: &'a App<DB>, visit: &'a Visit, path: &[&str]) -> Option<BoxFuture<'a, Answer>> {
    Some(match *path {
        ["handler"] => handler::show(app, visit).boxed(),
        ["message"] => message::show(app, visit).boxed(),
        ["pause"] => overview::pause::ask(app, visit).boxed(),
        ["message", "erase"] => message::erase::ask(app, visit).boxed(),
        ["message", "rerun"] => message::rerun::ask(app, visit).boxed(),
        ["letters"] => letters::list::show(app, visit).boxed(),
        // The last argument is `is_drop`.
        ["letters", "replay"] => letters::bulk::ask(app, visit, false).boxed(),
        ["letters", "drop"] => letters::bulk::ask(app, visit, true).boxed(),
        ["letters", "jobs", id] => letters::job::show(app, visit, id.parse().ok()?).boxed(),
        ["letters", id] => letters::one::show(app, visit, id.parse().ok()?).boxed(),
        ["letters", id, "payload"] => letters::one::download(app, visit, id.parse().ok()?).boxed(),
        ["letters", id, "correct"] => letters::correct::edit(app, visit, id.parse().ok()?).boxed(),
        ["effects"] => effects::list::show(app, visit).boxed(),
        ["effects", key] => effects::one::show(app, visit, key.parse().ok()?).boxed(),
        ["effects", key, "settle"] => effects::settle::ask(app, visit, key.parse().ok()?).boxed(),
        ["inbox"] => inbox::show(app, visit).boxed(),
        ["inbox", "run"] => inbox::ask(app, visit, InboxAction::Run).boxed(),
        ["inbox", "drop"] => inbox::ask(app, visit, InboxAction::Drop).boxed(),
        ["outbox"] => outbox::list::show(app, visit).boxed(),
        ["outbox", "drop"] => outbox::change::ask(app, visit, EventAction::Drop).boxed(),
        ["outbox", "resend"] => outbox::change::ask(app, visit, EventAction::Resend).boxed(),
        ["outbox", position] => outbox::one::show(app, visit, position.parse().ok()?).boxed(),
        ["outbox", position, "payload"] => outbox::one::download(app, visit, position.parse().ok()?).boxed(),
        _ => return None,
    })
}

/// Returns the future that handles a POST request, or `None` if no form posts to this path. `path` has the segments of
/// the URL's path.
fn change<'a, DB: Backend>(app: &'a Arc<App<DB>>, visit: &'a Visit, path: &[&str]) -> Option<BoxFuture<'a, Answer>> {
    Some(match *path {
        ["pause"] => overview::pause::submit(app, visit).boxed(),
        ["resume"] => overview::pause::resume(app, visit).boxed(),
        ["dismiss"] => overview::pause::dismiss(app, visit).boxed(),
        ["message", "erase"] => message::erase::submit(app, visit).boxed(),
        ["message", "rerun"] => message::rerun::submit(app, visit).boxed(),
        // The last argument is `is_drop`.
        ["letters", "replay"] => letters::bulk::start(app, visit, false).boxed(),
        ["letters", "drop"] => letters::bulk::start(app, visit, true).boxed(),
        ["letters", "jobs", id, "stop"] => letters::job::stop(app, visit, id.parse().ok()?).boxed(),
        ["letters", "jobs", id, "continue"] => letters::job::resume(app, visit, id.parse().ok()?).boxed(),
        ["letters", id, "correct"] => letters::correct::submit(app, visit, id.parse().ok()?).boxed(),
        ["effects", key, "settle"] => effects::settle::submit(app, visit, key.parse().ok()?).boxed(),
        ["inbox", "run"] => inbox::submit(app, visit, InboxAction::Run).boxed(),
        ["inbox", "drop"] => inbox::submit(app, visit, InboxAction::Drop).boxed(),
        ["outbox", "retry"] => outbox::change::retry(app, visit).boxed(),
        ["outbox", "drop"] => outbox::change::submit(app, visit, EventAction::Drop).boxed(),
        ["outbox", "resend"] => outbox::change::submit(app, visit, EventAction::Resend).boxed(),
        _ => return None,
    })
}

fn no_page() -> Problem {
    Problem::not_found("Page not found", "Check the address, or start from the overview.")
}
