//! Runs the program and checks its answer.

use std::io::{Read, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::{Arc, LazyLock, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use idem_tests::examples::{PATIENCE, cargo_build, text};
use serde_json::Value;

/// Built with the features of the test suites, so that nothing is built twice.
static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| {
    // With an example among the targets, the dependencies get the features that they have for the tests.
    cargo_build(&["--workspace", "--all-features", "--example=quickstart", "--bin=idem"])
        .join(format!("idem{}", std::env::consts::EXE_SUFFIX))
});

/// The program with these arguments, in an environment without settings for databases and terminals.
pub(crate) fn command(arguments: &[&str]) -> Command {
    let mut command = Command::new(&*PROGRAM);
    command.args(arguments);
    remove_settings(&mut command);
    command.stdin(Stdio::null());
    command
}

/// Keeps the environment of whoever runs the tests from changing the program's answers.
fn remove_settings(command: &mut Command) {
    let database = ["DATABASE_URL", "PGUSER", "PGPASSWORD", "PGHOST"];
    let terminal = ["CI", "CLICOLOR", "CLICOLOR_FORCE", "COLUMNS", "IDEM_DEBUG", "NO_COLOR"];
    for variable in database.into_iter().chain(terminal).chain(["IDEM_CONSOLE_TOKEN"]) {
        command.env_remove(variable);
    }
}

/// What it printed, and its exit code.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) code: i32,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Answer {
    /// Asserts exit code 0 without complaints, and returns the output.
    #[track_caller]
    pub(crate) fn done(self) -> String {
        assert_eq!(self.code, 0, "{self:?}");
        assert_eq!(self.stderr, "", "{self:?}");
        self.stdout
    }

    /// The single JSON document on stdout.
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts this exit code, nothing on stdout, and a message with all of these parts.
    #[track_caller]
    pub(crate) fn fails(&self, code: i32, parts: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        assert_eq!(self.stdout, "", "{self:?}");
        for part in parts {
            assert!(self.stderr.contains(part), "{part:?} is not in {self:?}");
        }
        assert!(!self.stderr.contains("panicked"), "{self:?}");
        assert!(!self.stderr.contains("geheim"), "a password: {self:?}");
    }
}

impl From<Output> for Answer {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("it was not killed"),
            stdout: text(&output.stdout).to_owned(),
            stderr: text(&output.stderr).to_owned(),
        }
    }
}

/// Runs the program to completion.
pub(crate) fn run(arguments: &[&str]) -> Answer {
    command(arguments).output().unwrap().into()
}

/// The program in its own pseudo-terminal (`script` of util-linux), with a user who types.
pub(crate) struct Terminal {
    child: Child,
    screen: Arc<Mutex<Vec<u8>>>,
    reader: JoinHandle<()>,
}

impl Terminal {
    pub(crate) fn start(arguments: &[&str], environment: &[(&str, &str)]) -> Self {
        Self::of_width(120, arguments, environment)
    }

    pub(crate) fn of_width(columns: usize, arguments: &[&str], environment: &[(&str, &str)]) -> Self {
        let quoted: Vec<String> = [PROGRAM.to_str().unwrap()]
            .iter()
            .chain(arguments)
            .map(|argument| format!("'{}'", argument.replace('\'', "'\\''")))
            .collect();
        let line = format!("stty cols {columns} rows 40; exec {}", quoted.join(" "));
        // If the tests run in the background of a script, they and the processes that they start ignore Ctrl-C.
        let mut command = Command::new("env");
        command.args([
            "--default-signal=INT",
            "script",
            "-q",
            "-e",
            "-f",
            "-c",
            &line,
            "/dev/null",
        ]);
        remove_settings(&mut command);
        command.env("TERM", "xterm").env("SHELL", "/bin/sh");
        command.envs(environment.iter().copied());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .expect("`env` of the coreutils, and `script` of util-linux");
        let screen = Arc::new(Mutex::new(Vec::new()));
        let mut output = child.stdout.take().unwrap();
        let shared = Arc::clone(&screen);
        let reader = std::thread::spawn(move || {
            let mut bytes = [0; 4096];
            while let Ok(length @ 1..) = output.read(&mut bytes) {
                shared.lock().unwrap().extend_from_slice(&bytes[..length]);
            }
        });
        Self { child, screen, reader }
    }

    /// Everything shown so far.
    pub(crate) fn screen(&self) -> String {
        String::from_utf8_lossy(&self.screen.lock().unwrap()).into_owned()
    }

    pub(crate) fn wait_for(&self, text: &str) {
        let start = Instant::now();
        while !self.screen().contains(text) {
            assert!(start.elapsed() < PATIENCE, "{text:?}: {}", self.screen());
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    pub(crate) fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some() && self.reader.is_finished()
    }

    pub(crate) fn type_in(&mut self, text: &str) {
        let keyboard = self.child.stdin.as_mut().unwrap();
        keyboard.write_all(text.as_bytes()).unwrap();
        keyboard.flush().unwrap();
    }

    /// Waits for the program to end. Returns its exit code and everything that was shown.
    pub(crate) fn end(mut self) -> (i32, String) {
        let start = Instant::now();
        while !self.has_ended() {
            assert!(start.elapsed() < PATIENCE, "{}", self.screen());
            std::thread::sleep(Duration::from_millis(10));
        }
        (self.child.wait().unwrap().code().unwrap(), self.screen())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // This only fails if the process has ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
