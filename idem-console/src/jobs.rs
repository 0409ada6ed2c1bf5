//! Replays or drops many letters in the background, and keeps the progress for its page.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use axum::http::StatusCode;
use idem::failures::{Filter, State};
use idem::{Backend, DeadLetters};

use crate::problem::Problem;
use crate::text;

/// How many letters one statement names. MariaDB scans the table for a list of a thousand.
const CHUNK: usize = 500;

/// How many jobs are remembered, which is also how many may run at once.
const MOST_JOBS: usize = 50;

/// A replay is no longer watched once no letter has moved for this long.
const WATCH_FOR: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// Replays at this many letters per second, or at full speed.
    Replay(Option<u32>),
    Drop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Changing,
    /// The letters are marked, and the job waits for a replayer to take them.
    Watching,
    Ended,
}

#[derive(Debug, Clone)]
pub(crate) struct Progress {
    pub(crate) action: Action,
    pub(crate) phase: Phase,
    /// How many letters the visitor has confirmed.
    pub(crate) confirmed: u64,
    /// How many were marked or dropped.
    pub(crate) changed: u64,
    pub(crate) out_of_turn: u64,
    /// How many of the marked letters are gone, and how many are back among the dead letters.
    pub(crate) replayed: u64,
    pub(crate) failed: u64,
    pub(crate) moved_at: Instant,
    pub(crate) problem: Option<Problem>,
}

#[derive(Clone)]
pub(crate) struct Job {
    pub(crate) id: i64,
    progress: Arc<Mutex<Progress>>,
}

#[derive(Default)]
pub(crate) struct Jobs(Mutex<VecDeque<Job>>);

impl Jobs {
    pub(crate) fn add(&self, action: Action, confirmed: u64) -> Result<Job, Problem> {
        let mut jobs = lock(&self.0);
        if jobs.len() == MOST_JOBS {
            let ended = jobs.iter().position(|job| job.progress().phase == Phase::Ended);
            let remedy = "Nothing was changed. Wait for some to end, and check that a replayer is running.";
            let busy = || {
                Problem::new(
                    StatusCode::TOO_MANY_REQUESTS,
                    "Too many replays and drops are running",
                    remedy,
                )
            };
            jobs.remove(ended.ok_or_else(busy)?);
        }
        // The time keeps a link from leading to another job after a restart.
        let id = text::milliseconds(SystemTime::now()).max(jobs.back().map_or(0, |job| job.id + 1));
        let progress = Arc::new(Mutex::new(Progress {
            action,
            phase: Phase::Changing,
            confirmed,
            changed: 0,
            out_of_turn: 0,
            replayed: 0,
            failed: 0,
            moved_at: Instant::now(),
            problem: None,
        }));
        let job = Job { id, progress };
        jobs.push_back(job.clone());
        Ok(job)
    }

    pub(crate) fn find(&self, id: i64) -> Option<Job> {
        lock(&self.0).iter().find(|job| job.id == id).cloned()
    }
}

impl Job {
    pub(crate) fn progress(&self) -> Progress {
        lock(&self.progress).clone()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut Progress)) {
        let mut progress = lock(&self.progress);
        change(&mut progress);
        progress.moved_at = Instant::now();
    }

    pub(crate) fn end(&self, result: Result<(), Problem>) {
        self.update(|progress| (progress.phase, progress.problem) = (Phase::Ended, result.err()));
    }

    /// Marks or drops the letters that the filter selects, unless they have failed again since `as_of`. Notes in `ids`
    /// which letters it has tried.
    pub(crate) async fn change<DB: Backend>(
        &self,
        letters: &DeadLetters<DB>,
        (filter, as_of): (Filter, SystemTime),
        ids: &mut Vec<i64>,
    ) -> Result<(), Problem> {
        let Progress { action, confirmed, .. } = self.progress();
        let selected = select(letters, &filter.before(as_of), confirmed).await?;
        let mut chunks = Vec::new();
        for run in selected.chunk_by(|one, next| one.is_dead == next.is_dead) {
            chunks.extend(run.chunks(CHUNK));
        }
        for chunk in chunks {
            let first = ids.len();
            ids.extend(chunk.iter().map(|letter| letter.id));
            let mut filter = Filter::all().ids(ids[first..].to_vec()).before(as_of);
            // Someone may mark a dead letter meanwhile, and it is then spared. A waiting letter is not compared, because
            // dropping its predecessor marks it.
            if chunk.iter().all(|letter| letter.is_dead) {
                filter = filter.state(State::Dead);
            } else if chunk.iter().all(|letter| letter.is_archived) {
                filter = filter.state(State::Archived);
            }
            let (changed, out_of_turn) = match action {
                Action::Replay(Some(rate)) => (letters.replay_at(&filter, rate).await?, 0),
                Action::Replay(None) => (letters.replay(&filter).await?, 0),
                Action::Drop => letters.discard(&filter).await.map(|it| (it.letters, it.out_of_turn))?,
            };
            self.update(|progress| {
                progress.changed += changed;
                progress.out_of_turn += out_of_turn;
            });
        }
        Ok(())
    }

    /// Follows marked letters until a replayer has tried them all.
    pub(crate) async fn watch<DB: Backend>(&self, letters: &DeadLetters<DB>, ids: &[i64]) -> Result<(), Problem> {
        self.update(|progress| progress.phase = Phase::Watching);
        let spared = (ids.len() as u64).saturating_sub(self.progress().changed);
        // Each chunk, with how many of its letters are still marked and how many still exist.
        let mut chunks: Vec<(&[i64], u64, u64)> = ids.chunks(CHUNK).map(|ids| (ids, 1, 0)).collect();
        loop {
            for (ids, marked, left) in &mut chunks {
                if *marked > 0 {
                    let filter = Filter::all().ids(ids.to_vec());
                    *marked = letters.count(&filter.clone().state(State::Replay)).await?;
                    *left = letters.count(&filter).await?;
                }
            }
            let (marked, left) = chunks
                .iter()
                .fold((0, 0), |sum, chunk| (sum.0 + chunk.1, sum.1 + chunk.2));
            let (replayed, failed) = (ids.len() as u64 - left, left.saturating_sub(marked + spared));
            let before = self.progress();
            if (replayed, failed) != (before.replayed, before.failed) {
                self.update(|progress| (progress.replayed, progress.failed) = (replayed, failed));
            } else if before.moved_at.elapsed() > WATCH_FOR {
                return Ok(());
            }
            if marked == 0 {
                return Ok(());
            }
            // Each round costs two queries for each chunk that is not finished, so large jobs look less often.
            let unfinished = chunks.iter().filter(|(_, marked, _)| *marked > 0).count() as u64;
            tokio::time::sleep(Duration::from_millis((unfinished * 50).clamp(500, 60_000))).await;
        }
    }
}

/// The order of the fields is that in which `gapless` lets letters go.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Selected {
    version: Option<i64>,
    id: i64,
    is_dead: bool,
    is_archived: bool,
}

async fn select<DB: Backend>(letters: &DeadLetters<DB>, filter: &Filter, most: u64) -> Result<Vec<Selected>, Problem> {
    const PAGE: u32 = 1000;
    let mut selected: Vec<Selected> = Vec::new();
    loop {
        let rest = filter.clone().after(selected.last().map_or(0, |letter| letter.id));
        let page = letters.list(&rest, PAGE).await?;
        selected.extend(page.iter().map(|letter| Selected {
            version: letter.version,
            id: letter.id,
            is_dead: letter.state == State::Dead,
            is_archived: letter.state == State::Archived,
        }));
        if selected.len() as u64 > most {
            return Err(Problem::changed("More letters match than you have confirmed"));
        }
        if page.len() < PAGE as usize {
            selected.sort_unstable();
            return Ok(selected);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
