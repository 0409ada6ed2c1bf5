//! The worker processes, and the harm done to them. Each is this program, running the same test.

use std::cell::Cell;
use std::collections::HashSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use idem::DeadLetters;
use sqlx::Pool;
use sqlx::pool::PoolOptions;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use crate::database::{CONSUMER, Db};

const URL: &str = "IDEM_REPLAYS_WORKER";
const WORKERS: usize = 3;
const LEASE: Duration = Duration::from_millis(250);
/// Longer than the lease and the retention together.
const FREEZE: Duration = Duration::from_millis(1600);

/// In a worker process, this never returns.
pub(crate) async fn work_if_asked<DB: Db>() {
    let Ok(url) = std::env::var(URL) else { return };
    let pool: &Pool<DB> = &PoolOptions::new().max_connections(2).connect_lazy(&url).unwrap();
    let worker = DeadLetters::worker(pool).on(CONSUMER, |letter| async move {
        println!("replaying {}", letter.letter().id);
        DB::bill(pool, &letter, false).await
    });
    let worker = worker.on_error(|error| assert!(error.is_transient(), "{error:?}"));
    let error = worker.lease(LEASE).every(LEASE / 2).run().await;
    panic!("the worker ended: {error}");
}

/// A worker's place, and the letter that it begins to replay.
type Start = (usize, i64);

pub(crate) struct Crew {
    test: &'static str,
    url: String,
    /// The most replays between two acts of harm.
    longest_gap: i64,
    workers: Vec<Child>,
    sender: UnboundedSender<Start>,
    starts: UnboundedReceiver<Start>,
    begun: HashSet<i64>,
    pub(crate) kills: i64,
    pub(crate) freezes: i64,
    pub(crate) repeats: i64,
}

impl Crew {
    pub(crate) fn start(test: &'static str, url: &str, longest_gap: i64) -> Self {
        let (sender, starts) = unbounded_channel();
        let mut crew = Self {
            test,
            url: url.to_owned(),
            longest_gap,
            workers: Vec::new(),
            sender,
            starts,
            begun: HashSet::new(),
            kills: 0,
            freezes: 0,
            repeats: 0,
        };
        crew.workers = (0..WORKERS).map(|place| crew.spawn(place)).collect();
        crew
    }

    /// Harms whichever worker is replaying, often several in a row on the same letter.
    pub(crate) async fn harm_until(&mut self, is_over: &Cell<bool>) {
        let mut gap = 0;
        let mut random = fastrand::Rng::with_seed(1);
        while !is_over.get() {
            let Ok(Some((place, letter))) = timeout(LEASE, self.starts.recv()).await else {
                continue;
            };
            if !self.begun.insert(letter) {
                self.repeats += 1;
            } else if self.begun.len().is_multiple_of(5000) {
                println!("{}: {} replays, {} kills", self.test, self.begun.len(), self.kills);
            }
            gap -= 1;
            if gap > 0 || !self.starts.is_empty() {
                continue;
            }
            if random.u8(..3) > 0 {
                gap = random.i64(1..=self.longest_gap);
                sleep(Duration::from_millis(random.u64(..10))).await;
            }
            if (self.kills + self.freezes) % 12 == 2 {
                self.signal(place, "STOP").await;
                sleep(FREEZE).await;
                self.signal(place, "CONT").await;
                self.freezes += 1;
            } else {
                kill(&mut self.workers[place]).await;
                self.workers[place] = self.spawn(place);
                self.kills += 1;
            }
        }
    }

    pub(crate) async fn end(mut self) {
        for worker in &mut self.workers {
            kill(worker).await;
        }
    }

    fn spawn(&self, place: usize) -> Child {
        // Ends the worker even if this process is killed.
        let mut child = Command::new("setpriv")
            .args(["--pdeathsig", "KILL"])
            .arg(std::env::current_exe().unwrap())
            .args([self.test, "--exact", "--nocapture"])
            .env(URL, &self.url)
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let sender = self.sender.clone();
        tokio::spawn(async move {
            while let Ok(Some(line)) = lines.next_line().await {
                if let Some((_, letter)) = line.split_once("replaying ") {
                    sender.send((place, letter.parse().unwrap())).ok();
                }
            }
        });
        child
    }

    async fn signal(&self, place: usize, signal: &str) {
        let command = format!("kill -{signal} {}", self.workers[place].id().unwrap());
        let status = Command::new("sh").args(["-c", &command]).status().await;
        assert!(status.unwrap().success());
    }
}

async fn kill(worker: &mut Child) {
    worker.start_kill().unwrap();
    assert_eq!(
        worker.wait().await.unwrap().signal(),
        Some(9),
        "a worker ended by itself"
    );
}
