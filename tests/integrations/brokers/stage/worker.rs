//! Runs a consumer as a child process, and reads what it reports.

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem_consume_tests::Setup;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, Command};

use super::until;

/// A consumer's process. It is killed when this is dropped.
pub(crate) struct Worker {
    child: Child,
    lines: Arc<Mutex<Vec<String>>>,
}

/// One call of the consumer's closure.
#[derive(Debug)]
pub(crate) struct Start {
    pub(crate) id: String,
    pub(crate) count: u32,
    pub(crate) millis: u128,
}

impl Worker {
    pub(crate) fn start(setup: &Setup) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_consumer"))
            .arg(serde_json::to_string(setup).unwrap())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut output = BufReader::new(child.stdout.take().unwrap()).lines();
        let lines = Arc::<Mutex<Vec<_>>>::default();
        let kept = Arc::clone(&lines);
        let pid = child.id().unwrap();
        tokio::spawn(async move {
            while let Ok(Some(line)) = output.next_line().await {
                let mut kept = kept.lock().unwrap();
                if kept.len() < 300 {
                    println!("[{pid}] {line}");
                }
                kept.push(line);
            }
            kept.lock().unwrap().push("ended".to_owned());
        });
        Self { child, lines }
    }

    pub(crate) async fn connected(setup: &Setup) -> Self {
        let worker = Self::start(setup);
        worker.until_health("is_connected: true").await;
        worker
    }

    /// What all its threads have used so far, in steps of 10 ms.
    pub(crate) fn processor_time(&self) -> Duration {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.child.id().unwrap())).unwrap();
        let user_and_system = stat.rsplit_once(") ").unwrap().1.split(' ').skip(11).take(2);
        Duration::from_millis(10) * user_and_system.map(|ticks| ticks.parse::<u32>().unwrap()).sum::<u32>()
    }

    /// A number of the kernel's about the process, such as `Threads`, or `VmHWM` in kB.
    pub(crate) fn status(&self, name: &str) -> usize {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id().unwrap())).unwrap();
        let line = status.lines().find(|line| line.starts_with(name)).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    /// The rest of each line with this beginning.
    pub(crate) fn said(&self, start: &str) -> Vec<String> {
        let lines = self.lines.lock().unwrap();
        lines
            .iter()
            .filter_map(|line| Some(line.strip_prefix(start)?.to_owned()))
            .collect()
    }

    pub(crate) fn starts(&self) -> Vec<Start> {
        let parse = |line: String| {
            let mut words = line.split(' ');
            Start {
                id: words.next().unwrap().to_owned(),
                count: words.next().unwrap().parse().unwrap(),
                millis: words.next().unwrap().parse().unwrap(),
            }
        };
        self.said("start ").into_iter().map(parse).collect()
    }

    pub(crate) fn is_health(&self, part: &str) -> bool {
        let lines = self.lines.lock().unwrap();
        lines
            .iter()
            .rfind(|line| line.starts_with("health "))
            .is_some_and(|line| line.contains(part))
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.lines.lock().unwrap().last().is_some_and(|line| line == "ended")
    }

    pub(crate) async fn until_said(&self, start: &str, times: usize) {
        until(&format!("{times} of `{start}`"), async || {
            self.said(start).len() >= times
        })
        .await;
    }

    pub(crate) async fn until_health(&self, part: &str) {
        until(part, async || self.is_health(part) || self.has_ended()).await;
        assert!(!self.has_ended(), "it has ended before `{part}`");
    }

    /// `go`, `pause`, `resume`, or `stop`, after which it lets its waiting messages go.
    pub(crate) async fn tell(&mut self, word: &str) {
        let stdin = self.child.stdin.as_mut().unwrap();
        stdin.write_all(format!("{word}\n").as_bytes()).await.unwrap();
    }

    pub(crate) async fn stop(&mut self) {
        self.child.stdin.take();
        until("the consumer's end", async || self.has_ended()).await;
        assert!(self.child.wait().await.unwrap().success());
    }

    /// Stops the process for this long, as a busy machine may.
    pub(crate) async fn freeze(&self, time: Duration) {
        let id = self.child.id().unwrap().to_string();
        let signal =
            async |name: &str| assert!(Command::new("kill").args([name, &id]).status().await.unwrap().success());
        signal("-STOP").await;
        tokio::time::sleep(time).await;
        signal("-CONT").await;
    }

    pub(crate) async fn kill(&mut self) {
        self.child.kill().await.unwrap();
        until("the consumer's end", async || self.has_ended()).await;
    }
}
