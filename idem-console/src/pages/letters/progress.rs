//! The progress of a replay or a drop.

use std::time::Duration;

use idem::Backend;
use idem::operator::{Applied, LetterAction};
use maud::{Markup, html};

use crate::app::App;
use crate::jobs::{Job, Phase, Progress};
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::START_A_REPLAYER;
use crate::text::{self, count, number};
use crate::view::parts::{Tone, banner, heading};
use crate::visit::Visit;

/// By default, a replayer looks for marked letters every five seconds.
const PICKED_UP_WITHIN: Duration = Duration::from_secs(8);

pub(super) fn redirect(visit: &Visit, job: &Job) -> Reply {
    Reply::Redirect(visit.url(format!("/letters/jobs/{}", job.id)))
}

pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let remedy =
        "Only the process that started a replay or a drop knows its progress. The dead letters show what is left.";
    let job = app.jobs.find(id);
    let progress = job
        .ok_or_else(|| Problem::not_found("This progress is not known here", remedy))?
        .progress();
    let (is_drop, has_ended) = (progress.action == LetterAction::Drop, progress.phase == Phase::Ended);
    let tried = progress.replayed + progress.failed;
    let is_waiting = !is_drop && progress.phase != Phase::Changing && tried < progress.changed;
    let lacks_replayer = is_waiting && !app.letters.has_active_worker().await?;
    let (done, total) = match progress.phase {
        _ if is_drop => (progress.changed, progress.confirmed),
        Phase::Changing => (tried, progress.confirmed),
        _ => (tried, progress.changed),
    };
    let title = match (is_drop, has_ended) {
        _ if progress.problem.is_some() || has_ended && is_waiting => "Stopped",
        (true, false) => "Dropping…",
        (true, true) => "Drop finished",
        (false, false) => "Replaying…",
        (false, true) => "Replay finished",
    };
    let body = html! {
        div.focus id="live" data-refresh=[(!has_ended).then_some(1)] {
            (heading(Some((visit.url("/letters"), "Dead letters")), &html! { (title) }, &html! {}))
            (warnings(&progress, is_waiting, lacks_replayer))
            (undone(visit, &progress.undone))
            section.card {
                div.pad.text {
                    progress max=(total.max(1)) value=(done) aria-label="Progress" {}
                    p.faint {
                        (number(done)) " of " (count(total, "letter"))
                        @if let LetterAction::Replay(Some(rate)) = progress.action { ", at up to " (number(rate.into())) " a second" }
                    }
                }
                (figures(&progress))
                div.foot { a.button href=(visit.url("/letters")) { "Back to the letters" } }
            }
        }
    };
    Ok(Reply::page(title, body))
}

fn warnings(progress: &Progress, is_waiting: bool, lacks_replayer: bool) -> Markup {
    let idle = progress.moved_at.elapsed();
    html! {
        @if let Some(problem) = &progress.problem {
            (banner(Tone::Bad, &format!("{}. The figures below say what was done until then.", problem.title)))
        } @else if is_waiting && progress.phase == Phase::Ended {
            (banner(Tone::Warn, "No letter has moved for ten minutes, so this page no longer follows them. They stay marked."))
        } @else if is_waiting && idle > PICKED_UP_WITHIN {
            (banner(Tone::Warn, &format!("No replayer has finished any of these letters for {}. {START_A_REPLAYER}", text::duration(idle))))
        } @else if lacks_replayer {
            (banner(Tone::Info, "No replayer is at work yet. Waiting for one to pick the letters up…"))
        }
        @if progress.is_unrecorded { (banner(Tone::Info, Applied::NOT_RECORDED)) }
        @if progress.out_of_turn > 0 {
            @let letters = count(progress.out_of_turn, "letter");
            (banner(Tone::Warn, &format!("Left {letters} out of turn: under `gapless`, the earlier versions have to go first.")))
        }
    }
}

fn undone(visit: &Visit, ids: &[i64]) -> Markup {
    const MOST: usize = 200;
    html! {
        @if !ids.is_empty() {
            p.banner.warn {
                "Skipped " (count(ids.len() as u64, "letter")) " whose replay would repeat an effect that was undone:"
                @for id in ids.iter().take(MOST) { " " a href=(visit.url(format!("/letters/{id}"))) { "#" (id) } }
                @if ids.len() > MOST { " …" }
            }
        }
    }
}

fn figures(progress: &Progress) -> Markup {
    let spared = progress
        .confirmed
        .saturating_sub(progress.changed + progress.out_of_turn + progress.undone.len() as u64);
    let figure = |label: &str, value| html! { div { dt { (label) } dd { (number(value)) } } };
    html! {
        dl.figures {
            @if progress.action == LetterAction::Drop { (figure("Dropped", progress.changed)) } @else {
                (figure("Marked", progress.changed))
                (figure("Replayed", progress.replayed))
                (figure("Failed again", progress.failed))
            }
            @if progress.phase != Phase::Changing && progress.problem.is_none() && spared > 0 {
                (figure("Changed since, and spared", spared))
            }
        }
    }
}
