//! Keeps the progress of replays and drops, which run in the background, for their pages.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use axum::http::StatusCode;
use idem::failures::{Filter, State};
use idem::operator::{Disposition, LetterAction};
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
pub(crate) enum Phase {
    Changing,
    /// The letters are marked, and the job waits for a replayer to take them.
    Watching,
    Ended,
}

#[derive(Debug, Clone)]
pub(crate) struct Progress {
    pub(crate) action: LetterAction,
    pub(crate) phase: Phase,
    /// How many letters the visitor has confirmed.
    pub(crate) confirmed: u64,
    /// How many were marked or dropped.
    pub(crate) changed: u64,
    pub(crate) out_of_turn: u64,
    /// The letters that were not marked, because they have an undone effect.
    pub(crate) undone: Vec<i64>,
    pub(crate) is_unrecorded: bool,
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
    pub(crate) fn add(&self, action: LetterAction, confirmed: u64) -> Result<Job, Problem> {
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
            undone: Vec::new(),
            is_unrecorded: false,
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

    /// Adds what one step of the action has done.
    pub(crate) fn note(&self, items: &[(i64, Disposition)]) {
        self.update(|progress| {
            for (id, disposition) in items {
                match disposition {
                    Disposition::Done => progress.changed += 1,
                    Disposition::OutOfTurn => progress.out_of_turn += 1,
                    Disposition::Undone => progress.undone.push(*id),
                    _ => {}
                }
            }
        });
    }

    /// Follows marked letters until a replayer has tried them all.
    pub(crate) async fn watch<DB: Backend>(&self, letters: &DeadLetters<DB>, ids: &[i64]) -> Result<(), Problem> {
        self.update(|progress| progress.phase = Phase::Watching);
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
            let (replayed, failed) = (ids.len() as u64 - left, left.saturating_sub(marked));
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

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
