//! The frame around each page, and the pages that need no database.

use idem::operator::Applied;
use maud::{DOCTYPE, Html, html};

use crate::problem::Problem;
use crate::text::{count, visible};
use crate::view::parts::{Tone, badge, banner, icon, prose};
use crate::visit::Visit;

pub(crate) const SECTIONS: [(&str, &str); 5] = [
    ("/", "Overview"),
    ("/letters", "Dead letters"),
    ("/effects", "Effects"),
    ("/inbox", "Inbox"),
    ("/outbox", "Outbox"),
];

/// Wraps a page's body in the HTML document that all pages share, with the header and the notice about the last change.
pub(crate) fn page(visit: &Visit, title: &str, body: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (title) " · idem" }
                link rel="icon" href=(visit.url("/assets/icon.svg"));
                link rel="stylesheet" href=(visit.url("/assets/style.css"));
                script src=(visit.url("/assets/script.js")) {}
            }
            body {
                a.skip href="#main" { "Skip to the content" }
                (header(visit))
                main id="main" {
                    // The script reveals this banner when a refresh fails.
                    p.banner.bad id="offline" role="alert" hidden {
                        "The console is not responding, so this page may be out of date. Trying again…"
                    }
                    @if let Some(notice) = notice(visit) { p.banner.good role="status" { (prose(&notice)) } }
                    // Tell a signed-in visitor if their last change could not be written to the history.
                    @if visit.who.is_some() && visit.params.get("unrecorded").is_some() { (banner(Tone::Info, Applied::NOT_RECORDED)) }
                    (body)
                }
            }
        }
    }
}

/// Renders the bar at the top of each page. Only a visitor who is signed in (`visit.who`) sees the database's name, the
/// search and the navigation.
fn header(visit: &Visit) -> Html {
    let is_current = |path: &str| visit.path == path || path != "/" && visit.path.starts_with(path);
    html! {
        header.top { div.bar {
            a.brand href=(visit.url("/")) { img src=(visit.url("/assets/icon.svg")) alt="" width="24" height="24"; "idem" }
            @if visit.who.is_some() {
                div.place {
                    span.name title=(visit.mode.name) { (visit.mode.name) }
                    @if !visit.may_change() { (badge(Tone::Info, "read-only")) }
                    @if !visit.shows_data() { (badge(Tone::Info, "data hidden")) }
                }
                form.search action=(visit.url("/message")) role="search" {
                    input id="search" type="search" name="id" placeholder="Search ids, keys and payloads" required
                        aria-label="Find a message by its id, its key or its payload" aria-keyshortcuts="/" autocomplete="off" spellcheck="false";
                    kbd aria-hidden="true" { "/" }
                }
            }
            button.theme id="theme" type="button" aria-label="Switch between light and dark" title="Light or dark" {
                svg viewBox="0 0 20 20" aria-hidden="true" {
                    circle cx="10" cy="10" r="7" {}
                    path.solid d="M10 3a7 7 0 0 1 0 14z" {}
                }
            }
            @if visit.who.is_some() {
                nav aria-label="Sections" {
                    @for (path, label) in SECTIONS {
                        @let current = if is_current(path) { Some("page") } else { None };
                        a href=(visit.url(path)) aria-current=[current] { (label) }
                    }
                }
            }
        } }
    }
}

/// Returns the notice about the last change. The URL only selects one of these texts, so a crafted link cannot put its
/// own words on the page.
fn notice(visit: &Visit) -> Option<String> {
    let number = |name| visit.params.parsed::<u64>(name).ok().flatten().unwrap_or(0);
    visit.who.as_ref()?; // Only a visitor who is signed in sees notices.
    let kind = visit.params.get("notice")?;
    let noun = match kind.split_once('-') {
        Some(("inbox", _)) => "message",
        Some(("letters", _)) => "dead letter",
        _ => "event",
    };

    let changed = count(number("changed"), noun);
    let notice = match kind {
        "paused" => "The source is paused in this process. Its running deliveries still finish.".to_owned(),
        "resumed" => "The source is resumed.".to_owned(),
        "all-paused" => "Every replica pauses within five seconds. Running deliveries still finish.".to_owned(),
        "all-resumed" => "Every replica resumes within a few seconds.".to_owned(),
        "some-dismissed" => {
            "The processes of a program that may merely be away were kept, because it would lose messages. If \
            it is gone for good, run `idem dismiss --handler` with one of its handlers."
                .to_owned()
        }
        "all-dismissed" => "The stopped and silent processes were dismissed.".to_owned(),
        "unchanged" => "Nothing was changed, because you had to sign in again.".to_owned(),
        "settled" => "The effect is settled.".to_owned(),
        "erased" => "The data is erased.".to_owned(),
        "retried" => format!("{changed} will be retried immediately."),
        "dropped" | "inbox-dropped" => format!("Dropped {changed}."),
        "inbox-ran" => format!("Made {changed} due."),
        "inbox-rerun" => format!("Queued {changed} again."),
        "resent" => format!("Put {changed} back into the outbox."),
        "letters-replay" => format!(
            "Marked {changed} for replay, and skipped {}. {}",
            number("skipped"),
            Applied::NO_JOB
        ),
        "letters-drop" => format!(
            "Dropped {changed}, and skipped {}. {}",
            number("skipped"),
            Applied::NO_JOB
        ),
        "under-way" => {
            "There are many dead letters, so the change continues in the background. Reload this page to follow it."
                .to_owned()
        }
        _ => return None,
    };

    let notice = match number("repeats") {
        0 => notice,
        calls => format!(
            "{notice} {} will be repeated with the stored request, whatever the release. If that is wrong, settle each as \
             not done while the handler is paused.",
            count(calls, "unanswered call")
        ),
    };

    // Mention the items that were skipped, because they needed no change or had changed in the meantime.
    let notice = match number("already") {
        0 => notice,
        already => format!(
            "{notice} Skipped {} that had already been put back.",
            count(already, "event")
        ),
    };

    Some(match number("spared") {
        0 => notice,
        spared => format!(
            "{notice} Skipped {} that had changed since the confirmation page was loaded.",
            count(spared, noun)
        ),
    })
}

pub(crate) fn problem(problem: &Problem) -> Html {
    html! {
        section.card.message role="alert" {
            (icon(if problem.lacks_table { Tone::Info } else { Tone::Bad }))
            h1 { (prose(&problem.title)) }
            p { (prose(&problem.remedy)) }
            @if let Some(cause) = &problem.cause { pre.cause { (visible(cause)) } }
        }
    }
}

/// Renders the sign-in form. `may_be_one_of_many` adds a warning that other replicas do not know a random token.
pub(crate) fn sign_in(action: &str, was_wrong: bool, may_be_one_of_many: bool) -> Html {
    html! {
        form.card.message.narrow method="post" action=(action) {
            h1 { "Sign in" }
            p {
                "Enter the token, or open the link that contains it. " code { "idem console" }
                " prints that link. A program with its own console gets it from " code { "Access::link" } "."
            }
            @if was_wrong { p.banner.bad role="alert" { "That token is wrong. A random token changes with each start." } }
            @if may_be_one_of_many {
                (banner(Tone::Warn, "This process has a random token, which no other replica knows. Behind a load \
                    balancer, give all replicas the same token with `IDEM_CONSOLE_TOKEN` or `Access::token`."))
            }
            label.field { "Token" input type="password" name="token" required autofocus autocomplete="current-password"; }
            button.primary { "Sign in" }
        }
    }
}
