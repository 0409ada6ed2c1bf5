//! A user who does what the hints say, and a record of the errors that they got past.

use std::path::PathBuf;
use std::process::Command;

use tempfile::TempDir;

use crate::run::{Answer, command};

const WRONG_ARGUMENTS: i32 = 2;

pub(super) struct Operator {
    url: String,
    directory: TempDir,
    /// The messages since the last success.
    open: String,
    walked: String,
}

impl Operator {
    pub(super) fn new() -> Self {
        Self {
            url: String::new(),
            directory: tempfile::tempdir().unwrap(),
            open: String::new(),
            walked: String::new(),
        }
    }

    /// Sets `DATABASE_URL`.
    pub(super) fn on(&mut self, url: &str) -> &mut Self {
        url.clone_into(&mut self.url);
        self
    }

    /// A file in the working directory.
    pub(super) fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = command(&line.split(' ').collect::<Vec<_>>());
        if !line.contains("--connect-timeout") {
            command.args(["--connect-timeout", "2m"]);
        }
        command.env("DATABASE_URL", &self.url).env("IDEM_DEBUG", "1");
        command.current_dir(self.directory.path());
        command
    }

    pub(super) fn run(&self, line: &str) -> Answer {
        self.command(line).output().unwrap().into()
    }

    /// Records an error. It only counts as walked after [`Operator::succeeds`].
    pub(super) fn saw(&mut self, message: &str) {
        self.open.push_str(message);
    }

    /// Expects an error, and returns its message. `remedy` quotes the advice that the caller follows next.
    #[track_caller]
    pub(super) fn fails(&mut self, line: &str, code: i32, what: &str, remedy: &str) -> String {
        let answer = self.run(line);
        answer.fails(code, &[what, remedy]);
        self.saw(&answer.stderr);
        answer.stderr
    }

    /// Like [`Operator::fails`], for a wait that never ends. The limit also applies to connecting, so it is doubled
    /// for as long as the machine is too slow for that.
    #[track_caller]
    pub(super) fn times_out(&mut self, line: &str, code: i32, what: &str, remedy: &str) {
        let mut answers = (0..9).map(|round| self.run(&format!("{line} --connect-timeout {}ms", 250 << round)));
        let answer = answers.find(|answer| answer.code != 3 || answer.stderr.contains(what));
        let answer = answer.expect(what);
        answer.fails(code, &[what, remedy]);
        self.saw(&answer.stderr);
    }

    /// Ends a walk: the command succeeds, and the database is healthy.
    #[track_caller]
    pub(super) fn succeeds(&mut self, line: &str) -> String {
        let output = self.run(line).done();
        self.run("doctor").done();
        self.walked.push_str(&std::mem::take(&mut self.open));
        output
    }

    /// Runs a command that fails for each of these reasons in turn, and does what each hint has in backticks.
    #[track_caller]
    pub(super) fn gets_there(&mut self, line: &str, reasons: &[&str]) -> String {
        let mut line = line.to_owned();
        for reason in reasons {
            let refused = self.run(&line);
            refused.fails(refused.code, &[reason, "\n  hint: "]);
            assert_ne!(refused.code, 0, "{refused:?}");
            self.saw(&refused.stderr);
            let advice = quoted(&refused.stderr).find(|part| part.contains(' ') || part.starts_with("--"));
            let advice = advice.unwrap_or_else(|| panic!("nothing to do: {refused:?}"));
            match advice.strip_prefix("idem ") {
                None => line = with_option(&line, advice),
                Some(other) if refused.code == WRONG_ARGUMENTS => other.clone_into(&mut line),
                Some(other) => drop(self.run(other).done()),
            }
        }
        self.succeeds(&line)
    }

    /// The messages of all errors that were walked.
    pub(super) fn walked(self) -> String {
        assert_eq!(self.open, "");
        self.walked
    }
}

/// What a message's hint has in backticks.
pub(super) fn quoted(message: &str) -> impl Iterator<Item = &str> {
    let (_, hint) = message.split_once("hint: ").expect(message);
    hint.split('`').skip(1).step_by(2)
}

/// Adds an option, or replaces its value if it is already given.
fn with_option(line: &str, option: &str) -> String {
    let mut words: Vec<&str> = line.split(' ').collect();
    let option: Vec<&str> = option.split(' ').collect();
    let at = words.iter().position(|word| *word == option[0]).unwrap_or(words.len());
    let end = words.len().min(at + option.len());
    words.splice(at..end, option);
    words.join(" ")
}
