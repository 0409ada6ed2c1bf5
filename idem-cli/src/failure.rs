//! Why a command failed, and the exit codes.

use std::fmt;
use std::panic::Location;
use std::process::ExitCode;

/// The exit codes. [`Code::TABLE`] describes them in `--help` and the man page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Code {
    Done = 0,
    No = 1,
    Usage = 2,
    NoConnection = 3,
    NoTable = 4,
    NotAllowed = 5,
    Busy = 6,
    Declined = 7,
    Failed = 8,
    /// What shells report for a program that Ctrl-C has ended.
    Interrupted = 130,
}

impl Code {
    pub(crate) const TABLE: &str = "\
Exit codes:
    0  done
    1  `doctor` found an error, `prune` skipped a consumer, or the row does not exist or cannot be changed
    2  invalid or missing arguments
    3  cannot connect: check the server, port, login and database
    4  the claims table is missing or out of date: run `idem migrate` (other tables need --letters or --outbox)
    5  permission denied, or the database is read-only
    6  busy: another pruner is running, or a lock was not released in time
    7  declined at the prompt
    8  any other failure; the message says what
  130  stopped by Ctrl-C

Messages go to stderr. With --json, stdout is one JSON document, or empty if the command failed.";
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> Self {
        ExitCode::from(code as u8)
    }
}

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) code: Code,
    /// What is wrong, and why it matters if that is not obvious.
    what: String,
    /// What to do.
    remedy: Option<String>,
    /// Where the failure was constructed. Tests use this to check that they provoke every failure, so do not wrap the
    /// constructors in a closure: its callers would share one location.
    pub(crate) place: &'static Location<'static>,
}

impl Failure {
    #[track_caller]
    pub(crate) fn new(code: Code, what: impl Into<String>) -> Self {
        Self {
            code,
            what: what.into(),
            remedy: None,
            place: Location::caller(),
        }
    }

    #[track_caller]
    pub(crate) fn no_connection(what: impl Into<String>) -> Self {
        Self::new(Code::NoConnection, what)
    }

    #[track_caller]
    pub(crate) fn usage(what: impl Into<String>) -> Self {
        Self::new(Code::Usage, what)
    }

    pub(crate) fn remedy(mut self, remedy: impl Into<String>) -> Self {
        self.remedy = Some(remedy.into());
        self
    }
}

/// The remedy follows on a second line after `hint:`, in the style of clap's messages.
impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)?;
        match &self.remedy {
            Some(remedy) => write!(f, "\n  hint: {remedy}"),
            None => Ok(()),
        }
    }
}
