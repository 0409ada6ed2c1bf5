//! Shows the progress of a bulk replay or drop of dead letters, with the buttons that stop and continue it.

use std::sync::Arc;
use std::time::Duration;

use idem::Backend;
use idem::operator::{Applied, Disposition, Job, JobProgress, JobState, LetterAction};
use maud::{Html, html};
use tokio::time::timeout;

use crate::app::App;
use crate::params::Params;
use crate::problem::Problem;
use crate::reply::{Answer, Reply};
use crate::summary::letters::START_A_REPLAYER;
use crate::summary::replicas::awaits_replay;
use crate::text::{self, count, number};
use crate::view::parts::{Tone, banner, data, heading, name, post_button, time};
use crate::visit::Visit;

/// How long a bulk replay may make no progress before its page warns that it is stuck. This is a little more than the
/// five seconds after which, by default, a service looks again for dead letters to replay.
const PICKED_UP_WITHIN: Duration = Duration::from_secs(8);

/// How long a visitor waits for a change to many dead letters.
const PATIENCE: Duration = Duration::from_secs(10);

/// Redirects to the progress page of the bulk replay or drop. If its progress is not tracked as a job, redirects to the
/// list of dead letters, with a notice of the result.
pub(super) fn redirect(visit: &Visit, action: LetterAction, applied: &Applied) -> Reply {
    let fields = Params::after(&format!("letters-{}", action.name()), applied);
    let changed = applied.count(Disposition::Done);
    if let Some(id) = applied.job {
        return Reply::Redirect(visit.url_with(format!("/letters/jobs/{id}"), &fields.without("notice")));
    }
    let skipped = applied.items.len() as u64 - changed;
    Reply::Redirect(visit.url_with("/letters", &fields.with("changed", changed).with("skipped", skipped)))
}

/// Spawns the work and returns its result. After [`PATIENCE`], leaves it running and redirects to the list.
pub(super) async fn detached(visit: &Visit, work: impl Future<Output = Answer> + Send + 'static) -> Answer {
    match timeout(PATIENCE, tokio::spawn(work)).await {
        Ok(answer) => answer.unwrap_or_else(|_| Err(Problem::timed_out())),
        Err(_) => Ok(Reply::Redirect(
            visit.url_with("/letters", &Params::single("notice", "under-way")),
        )),
    }
}

/// What an action has done so far, for the log.
#[derive(Default)]
pub(super) struct Tally {
    tried: Vec<i64>,
    changed: u64,
}

impl Tally {
    pub(super) fn add(&mut self, items: &[(i64, Disposition)]) {
        self.tried.extend(items.iter().map(|(id, _)| id));
        self.changed += items
            .iter()
            .filter(|(_, disposition)| *disposition == Disposition::Done)
            .count() as u64;
    }

    /// Words the tally as a log entry, with the problem that stopped the action, if any.
    pub(super) fn sentence(&self, action: LetterAction, problem: Option<&Problem>) -> String {
        let changed = count(self.changed, "dead letter");
        let tried = text::some_of(&self.tried);
        let ending = problem.map(|problem| format!(", and stopped: {}", problem.title));
        format!(
            "{} {changed} (tried ids: {tried}){}",
            words(action).past,
            ending.unwrap_or_default()
        )
    }
}

/// Runs a job (a bulk replay or drop of dead letters) in this process. Its progress is stored in the database, so any
/// other process can serve the visitor's next request.
pub(super) async fn run<DB: Backend>(app: Arc<App<DB>>, visit: Visit, id: i64, action: LetterAction) {
    let mut tally = Tally::default();
    let applied = app.actions(&visit).run_job(id, |items| tally.add(items)).await;
    app.changed(
        &visit,
        tally.sentence(action, applied.err().map(Problem::from).as_ref()),
    );
}

pub(crate) async fn resume<DB: Backend>(app: &Arc<App<DB>>, visit: &Visit, id: i64) -> Answer {
    let job = app.actions(visit).job(id).await?;
    if job.state == JobState::Interrupted {
        app.changed(visit, format!("continued job {id}"));
        // Resume the bulk replay or drop in a task, and wait up to a second, in which most finish. Otherwise the next
        // page could still show it as interrupted.
        let running = tokio::spawn(run(Arc::clone(app), visit.clone(), id, job.action));
        drop(timeout(Duration::from_secs(1), running).await);
    }
    Ok(Reply::Redirect(visit.url(format!("/letters/jobs/{id}"))))
}

pub(crate) async fn stop<DB: Backend>(app: &Arc<App<DB>>, visit: &Visit, id: i64) -> Answer {
    let app = Arc::clone(app);
    let own = visit.clone();
    let work = async move {
        let applied = app.actions(&own).stop_job(id).await?;
        let unmarked = count(applied.count(Disposition::Done), "dead letter");
        app.changed(&own, format!("stopped job {id}, and unmarked {unmarked}"));
        Ok(redirect(&own, LetterAction::Replay(None), &applied))
    };
    detached(visit, work).await
}

/// The words with which pages and the log name an action.
struct ActionWords {
    noun: &'static str,
    ongoing: &'static str,
    past: &'static str,
}

fn words(action: LetterAction) -> ActionWords {
    match action {
        LetterAction::Replay(_) => ActionWords {
            noun: "Replay",
            ongoing: "Replaying",
            past: "marked for replay",
        },
        LetterAction::Drop => ActionWords {
            noun: "Drop",
            ongoing: "Dropping",
            past: "dropped",
        },
        LetterAction::Archive => ActionWords {
            noun: "Archiving",
            ongoing: "Archiving",
            past: "archived",
        },
    }
}

/// Renders a banner for each unfinished bulk replay or drop, for the list of dead letters.
pub(super) fn banners(visit: &Visit, jobs: &[Job]) -> Html {
    html! {
        @for job in jobs.iter().take(10) {
            @let (tone, state) = match job.state {
                JobState::Interrupted => (Tone::Warn, "was interrupted"),
                JobState::Stopped => (Tone::Warn, "was stopped, but still has marked dead letters"),
                _ => (Tone::Info, "is in progress"),
            };
            p class={ "banner " (tone.class()) } {
                a href=(visit.url(format!("/letters/jobs/{}", job.id))) { (words(job.action).noun) " #" (job.id) } " " (state) ". "
                span.faint { (name(&job.who)) " started it " (time(job.started_at)) "." }
            }
        }
    }
}

/// Renders the progress page of a job, which is a bulk replay or drop of dead letters. The page refreshes itself until
/// the job is over.
pub(crate) async fn show<DB: Backend>(app: &App<DB>, visit: &Visit, id: i64) -> Answer {
    let actions = app.actions(visit);
    let job = actions.job(id).await?;
    let progress = actions.job_progress(&job).await?;

    // A replay only marks dead letters, and a replayer in the service then delivers them. So the job stays open while
    // any are still marked.
    let is_open = progress.marked > 0 || matches!(job.state, JobState::Running | JobState::Interrupted);
    let lacks_replayer = progress.marked > 0 && !app.letters.has_active_worker().await?;
    let replicas = app.read_replicas().await;
    let is_awaited = replicas.is_some_and(|reading| reading.result.as_ref().is_ok_and(awaits_replay));
    let ActionWords { noun, ongoing, .. } = words(job.action);
    let title = match job.state {
        JobState::Stopped => format!("{noun} stopped"),
        JobState::Interrupted => format!("{noun} interrupted"),
        _ => {
            if is_open {
                format!("{ongoing}…")
            } else {
                format!("{noun} finished")
            }
        }
    };

    // The progress bar leaves out the dead letters that the job has skipped.
    let done = progress.done + progress.failed + progress.discarded;
    let total = done + progress.pending + progress.marked + progress.unmarked;
    let button = |verb, class, label| {
        let action = visit.url(format!("/letters/jobs/{id}/{verb}"));
        post_button(&action, &Params::default(), class, label)
    };

    // Refresh a large job less often, because each refresh counts its dead letters.
    let refresh_seconds = if total > 50_000 { 5 } else { 1 };
    let refresh = if is_open { Some(refresh_seconds) } else { None };
    let body = html! {
        div.focus id="live" data-refresh=[refresh] {
            (heading(Some((visit.url("/letters"), "Dead letters")), &html! { (title) }, &html! {}))
            (warnings(visit, &job, &progress, lacks_replayer, is_awaited))
            (undone(visit, &progress.undone))
            section.card {
                div.pad.text {
                    progress max=(total.max(1)) value=(done) aria-label="Progress" {}
                    p.faint {
                        (number(done)) " of " (count(total, "dead letter"))
                        @if let LetterAction::Replay(Some(rate)) = job.action { ", at up to " (number(rate.into())) " a second" }
                        ". Started by " (name(&job.who)) " " (time(job.started_at))
                        @if let Some(who) = &job.stopped_by { ", and stopped by " (name(who)) } "."
                    }
                }
                (figures(&job, &progress))
                div.foot {
                    a.button href=(visit.url("/letters")) { "Back to the dead letters" }
                    @if is_open && visit.may_change() { (button("stop", "danger", "Stop")) }
                    @if job.state == JobState::Interrupted && visit.may_change() { (button("continue", "primary", "Continue")) }
                }
            }
        }
    };
    Ok(Reply::page(title, body))
}

/// Renders the banners that say why a bulk replay or drop is not finishing. A replay only marks dead letters, and a
/// replayer in the service then delivers them. `lacks_replayer` means that some are marked, but no replayer is active.
fn warnings(visit: &Visit, job: &Job, progress: &JobProgress, lacks_replayer: bool, is_awaited: bool) -> Html {
    // A replayer may also be active, but have finished none of this job's dead letters.
    let is_stuck = lacks_replayer || progress.marked > 0 && progress.done + progress.failed == 0;
    html! {
        @if job.state == JobState::Interrupted {
            p.banner.bad {
                @if let Some(error) = &job.error { "Database error: " (data(visit, error, 500)) ". " }
                @else { "The process that ran this job has made no progress for " (text::duration(job.idle)) ". " }
                "The numbers below show how far it got. You can continue the job or stop it."
            }
        } @else if job.state == JobState::Stopped && progress.marked > 0 {
            (banner(Tone::Warn, "Some dead letters are still marked, because they were being replayed. If they stay \
                marked, stop the job again."))
        } @else if is_stuck && is_awaited {
            (banner(Tone::Info, "These dead letters are waiting for their next try."))
        } @else if is_stuck && job.idle > PICKED_UP_WITHIN {
            (banner(Tone::Warn, &format!("No replayer is finishing these dead letters. Check that their handler and \
                its source are not paused. {START_A_REPLAYER}")))
        } @else if lacks_replayer {
            (banner(Tone::Info, "No replayer has started on these dead letters yet. Waiting…"))
        }
        @if progress.out_of_turn > 0 {
            @let letters = count(progress.out_of_turn, "dead letter");
            (banner(Tone::Warn, &format!("Skipped {letters} as out of order: under `gapless`, the earlier versions \
                have to be processed or dropped first.")))
        }
    }
}

/// Lists the dead letters that a replay skipped because it would repeat an effect that was undone.
fn undone(visit: &Visit, ids: &[i64]) -> Html {
    const MOST: usize = 200;
    html! {
        @if !ids.is_empty() {
            p.banner.warn {
                "Skipped " (count(ids.len() as u64, "dead letter")) " whose replay would repeat an effect that was undone:"
                @for id in ids.iter().take(MOST) { " " a href=(visit.url(format!("/letters/{id}"))) { "#" (id) } }
                @if ids.len() > MOST { " …" }
            }
        }
    }
}

/// Renders how many dead letters a bulk replay or drop has handled, followed by the other counts that are not zero.
fn figures(job: &Job, progress: &JobProgress) -> Html {
    let figure = |label: &str, value| html! { div { dt { (label) } dd { (number(value)) } } };
    let others = [
        ("Still marked", progress.marked),
        ("Dropped or archived instead", progress.discarded),
        ("Unmarked", progress.unmarked),
        ("Not reached", progress.pending),
        ("Skipped because changed", progress.spared),
    ];

    html! {
        dl.figures {
            @match job.action {
                LetterAction::Replay(_) => { (figure("Replayed", progress.done)) (figure("Failed again", progress.failed)) }
                LetterAction::Drop => { (figure("Dropped", progress.done)) }
                LetterAction::Archive => { (figure("Archived", progress.done)) }
            }
            @for (label, value) in others { @if value > 0 { (figure(label, value)) } }
        }
    }
}
