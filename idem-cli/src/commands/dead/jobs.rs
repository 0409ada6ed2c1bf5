//! `idem dead jobs`, `stop` and `continue` follow the replays and drops that any process has started.

use idem::Backend;
use idem::operator::{Applied, Job, JobState, LetterAction, ObjectionKind};
use indicatif::ProgressBar;
use serde_json::json;

use super::letters::{Letters, count};
use crate::commands::action::{self, Hints, actions, explain};
use crate::failure::Failure;
use crate::report::Report;
use crate::text;

const HINTS: Hints<'_> = &[(ObjectionKind::Missing, "`idem dead jobs` lists the open ones")];

pub(super) async fn list<DB: Backend>(letters: &Letters<'_, DB>, id: Option<i64>) -> Result<Report, Failure> {
    let jobs = match id {
        Some(id) => vec![find(letters, id).await?],
        None => actions(letters.database).open_jobs().await.map_err(letters.explain())?,
    };
    Ok(report(letters, &jobs, "").await?.0)
}

pub(super) async fn stop<DB: Backend>(letters: &Letters<'_, DB>, id: i64) -> Result<Report, Failure> {
    let applied = actions(letters.database).stop_job(id).await;
    let applied = applied.map_err(explain(letters.explain(), HINTS))?;
    let (report, marked) = report(letters, &[find(letters, id).await?], &action::unrecorded(&applied)).await?;
    Ok(report.yes_if(marked == 0))
}

pub(super) async fn resume<DB: Backend>(letters: &Letters<'_, DB>, id: i64) -> Result<Report, Failure> {
    let actions = actions(letters.database);
    let bar = ProgressBar::no_length();
    let applied = actions.run_job(id, |items| bar.inc(items.len() as u64)).await;
    bar.finish_and_clear();
    let applied = applied.map_err(explain(letters.explain(), HINTS))?;
    let job = find(letters, id).await?;
    let is_complete = applied.is_complete() && job.state == JobState::Applied;
    let (report, _) = report(letters, &[job], &action::notes(&applied, count)).await?;
    Ok(report.yes_if(is_complete))
}

/// Returns a note, starting with a line break, if the bulk replay or drop ended before it reached all selected dead
/// letters.
pub(super) fn cut_short(applied: &Applied, selected: u64) -> String {
    match (applied.job, selected.saturating_sub(applied.items.len() as u64)) {
        (Some(id), left @ 1..) => action::note(format_args!(
            "job {id} was stopped or taken over before it reached {}; `idem dead jobs {id}` shows which",
            count(left)
        )),
        _ => String::new(),
    }
}

async fn find<DB: Backend>(letters: &Letters<'_, DB>, id: i64) -> Result<Job, Failure> {
    actions(letters.database)
        .job(id)
        .await
        .map_err(explain(letters.explain(), HINTS))
}

/// Builds the output for these jobs, each a bulk replay or drop. Also returns how many of their dead letters are still
/// marked for replay.
async fn report<DB: Backend>(letters: &Letters<'_, DB>, jobs: &[Job], notes: &str) -> Result<(Report, u64), Failure> {
    // Each job gets a block of text, and a document for `--json`.
    let mut blocks = Vec::new();
    let mut documents = Vec::new();
    let mut marked = 0;
    for job in jobs {
        let progress = actions(letters.database).job_progress(job).await;
        let progress = progress.map_err(letters.explain())?;
        let id = job.id;
        marked += progress.marked;
        let (done, rate) = match job.action {
            LetterAction::Replay(rate) => ("replayed", rate),
            LetterAction::Drop => ("dropped", None),
            LetterAction::Archive => ("archived", None),
        };

        // Each count has its name in the JSON, its label in the text, and its value.
        let counts = [
            ("done", done, progress.done),
            ("failed", "failed again", progress.failed),
            ("discarded", "dropped or archived instead", progress.discarded),
            ("marked", "still marked", progress.marked),
            ("unmarked", "unmarked", progress.unmarked),
            ("pending", "not reached", progress.pending),
            ("spared", "skipped because changed", progress.spared),
            ("out_of_turn", "out of order", progress.out_of_turn),
            ("undone", "skipped for an undone effect", progress.undone.len() as u64),
        ];

        let state = match (job.state, &job.stopped_by) {
            (_, Some(who)) => format!("stopped by {}", text::shown(who)),
            (JobState::Interrupted, _) => {
                format!("interrupted; run `idem dead continue {id}` or `idem dead stop {id}`")
            }
            // `Applied` only means that the job has marked all its dead letters. It is finished once they are replayed.
            (JobState::Applied, _) if progress.marked == 0 => "finished".to_owned(),
            _ => "in progress".to_owned(),
        };

        // The text leaves out the counts that are zero, except for `done`.
        let shown = counts
            .iter()
            .filter(|(field, _, number)| *number > 0 || *field == "done");
        let shown: Vec<String> = shown
            .map(|(_, label, number)| format!("{} {label}", text::number(*number)))
            .collect();
        let error = job.error.as_deref().map(|error| format!("\n  {}", text::shown(error)));
        blocks.push(format!(
            "job {id}: {} {}, started {} ago by {}\n  {state}{}\n  {}",
            job.action.name(),
            count(progress.total()),
            letters.age(job.started_at),
            text::shown(&job.who),
            error.unwrap_or_default(),
            shown.join(", ")
        ));

        let counts: serde_json::Map<_, _> = counts
            .iter()
            .map(|(field, _, number)| ((*field).to_owned(), json!(number)))
            .collect();
        documents.push(json!({
            "id": id,
            "action": job.action.name(),
            "rate": rate,
            "state": job.state.name(),
            "who": job.who,
            "started_at": text::rfc3339(job.started_at),
            "stopped_by": job.stopped_by,
            "error": job.error,
            "letters": counts,
        }));
    }

    if blocks.is_empty() {
        blocks.push("no replay or drop is in progress".to_owned());
    }
    Ok((
        Report::new(blocks.join("\n") + notes, &json!({ "jobs": documents }))?,
        marked,
    ))
}
