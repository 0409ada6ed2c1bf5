//! Runs examples as their readers do: built, started, watched and killed.

use std::env::consts::EXE_SUFFIX;
use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// How long a test waits for something that must happen.
pub const PATIENCE: Duration = Duration::from_mins(1);

/// Builds an example with the features of the suites, so that nothing is compiled twice. `.ci/features --all` proves
/// that its own feature is enough.
#[must_use]
pub fn build(example: &str) -> PathBuf {
    cargo_build(&["--workspace", "--all-features", "--example", example])
        .join(format!("examples/{example}{EXE_SUFFIX}"))
}

/// Runs `cargo build` in the root of the repository. Returns the directory of the programs.
#[must_use]
pub fn cargo_build(arguments: &[&str]) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let target = root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()));
    let mut cargo = Command::new(env!("CARGO"));
    let output = outside_cargo(&mut cargo)
        .current_dir(root)
        .args(["build", "--locked", "--target-dir"])
        .arg(&target)
        .args(arguments)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    target.join("debug")
}

/// Removes the variables that Cargo sets for a test. The build script of `ring` watches them, so a build that a test starts
/// would compile it and sqlx again.
pub fn outside_cargo(command: &mut Command) -> &mut Command {
    for (name, _) in std::env::vars_os() {
        let variable = name.to_string_lossy();
        if variable.starts_with("CARGO_PKG_") || variable.starts_with("CARGO_MANIFEST_") || variable == "OUT_DIR" {
            command.env_remove(&name);
        }
    }
    command
}

/// Output as text.
#[must_use]
pub fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// The output of an example that succeeded without complaints.
#[must_use]
pub fn succeeded(output: &Output) -> &str {
    let stdout = text(&output.stdout);
    assert!(output.status.success(), "{stdout}{}", text(&output.stderr));
    assert_eq!(text(&output.stderr), "");
    stdout
}

/// The message of an example that failed with exit code 1.
#[must_use]
pub fn failed(output: &Output) -> &str {
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert_eq!(stderr.lines().count(), 1, "{stderr}");
    stderr.strip_prefix("error: ").unwrap().trim_end()
}

/// A running example. It is killed when this is dropped.
pub struct Process {
    child: Child,
    output: Receiver<String>,
    readers: Vec<JoinHandle<()>>,
    lines: Vec<String>,
}

impl Process {
    /// Starts it. Its output is also printed under this name, so that a failed test shows it.
    #[must_use]
    pub fn start(command: &mut Command, run: &str) -> Self {
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let (sender, output) = mpsc::channel();
        let stdout = child.stdout.take().unwrap();
        let stderr = child.stderr.take().unwrap();
        let readers = vec![
            read(stdout, run.to_owned(), Some(sender)),
            read(stderr, format!("{run}, stderr"), None),
        ];
        Self {
            child,
            output,
            readers,
            lines: Vec::new(),
        }
    }

    /// Waits for a line on stdout and returns it.
    pub fn wait_for(&mut self, what: &str, wanted: impl Fn(&str) -> bool) -> &str {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.output.recv_timeout(left);
            let line = line.unwrap_or_else(|error| panic!("waited for {what}: {error}"));
            let found = wanted(&line);
            self.lines.push(line);
            if found {
                return self.lines.last().unwrap();
            }
        }
    }

    /// Kills the process with SIGKILL. Returns everything that it has printed.
    pub fn kill(&mut self) -> Vec<String> {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.finish()
    }

    /// Asks it to stop, with `INT` (Ctrl-C) or `TERM`.
    pub fn signal(&self, name: &str) {
        let pid = self.child.id().to_string();
        let status = Command::new("kill").args(["-s", name, &pid]).status();
        assert!(status.unwrap().success());
    }

    /// Waits for it to end, which must be successful. Returns everything that it has printed.
    pub fn wait(&mut self) -> Vec<String> {
        let deadline = Instant::now() + PATIENCE;
        let status = loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                break status;
            }
            assert!(Instant::now() < deadline, "it has not ended in {PATIENCE:?}");
            std::thread::sleep(Duration::from_millis(20));
        };
        assert!(status.success(), "{status}");
        self.finish()
    }

    fn finish(&mut self) -> Vec<String> {
        for reader in self.readers.drain(..) {
            reader.join().unwrap();
        }
        self.lines.extend(self.output.try_iter());
        std::mem::take(&mut self.lines)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Fails only if the process has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn read(output: impl Read + Send + 'static, run: String, sender: Option<Sender<String>>) -> JoinHandle<()> {
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines() {
            let line = line.unwrap();
            println!("[{run}] {line}");
            if let Some(sender) = &sender {
                // The receiver is gone once the test has failed.
                let _ = sender.send(line);
            }
        }
    })
}

/// Waits until the example `shop` has charged and projected its eight paid orders, and stops it.
pub fn watch_the_shop(shop: &mut Process) {
    let missing = std::cell::Cell::new(9);
    shop.wait_for("eight charges and the revenue", |line| {
        let is_wanted = line.starts_with("charged ") || line == "revenue: 4000 cents from 8 orders";
        missing.set(missing.get() - usize::from(is_wanted));
        missing.get() == 0
    });
    shop.signal("TERM");
    let lines = shop.wait();
    let charged = lines
        .iter()
        .filter_map(|line| line.strip_prefix("charged ")?.strip_suffix("00 cents"));
    let mut charged: Vec<_> = charged.collect();
    charged.sort_unstable();
    assert_eq!(charged, ["1", "2", "3", "4", "6", "7", "8", "9"], "{lines:?}");
}
