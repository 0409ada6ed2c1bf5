//! Prints a command's result.

use std::io::{ErrorKind, IsTerminal as _, Write as _};

use serde::Serialize;

use crate::failure::{Code, Failure};
use crate::terminal;

/// A command's result, as text and as JSON.
pub(crate) struct Report {
    code: Code,
    text: Vec<u8>,
    json: Vec<u8>,
}

impl Report {
    /// A result for people, which is fitted to their terminal.
    pub(crate) fn new(text: impl AsRef<str>, document: &impl Serialize) -> Result<Self, Failure> {
        Self::verbatim(terminal::fit(&std::io::stdout(), text.as_ref()), document)
    }

    /// A result for another program, such as SQL or a script.
    pub(crate) fn verbatim(text: impl Into<String>, document: &impl Serialize) -> Result<Self, Failure> {
        let json = serde_json::to_string_pretty(document)
            .map_err(|error| Failure::new(Code::Failed, format!("the result cannot be written as JSON: {error}")))?;
        Ok(Self {
            code: Code::Done,
            text: lines(text.into()),
            json: lines(terminal::shown_json(&json)),
        })
    }

    /// A result of raw bytes, such as a payload, with no JSON form. A file or pipe gets them unchanged, and a terminal
    /// gets them escaped.
    pub(crate) fn bytes(bytes: &[u8]) -> Self {
        let text = if std::io::stdout().is_terminal() {
            lines(terminal::shown_bytes(bytes))
        } else {
            bytes.to_vec()
        };
        Self {
            code: Code::Done,
            text,
            json: Vec::new(),
        }
    }

    pub(crate) fn code(mut self, code: Code) -> Self {
        self.code = code;
        self
    }

    /// Exits with [`Code::No`] unless the condition holds.
    pub(crate) fn yes_if(self, condition: bool) -> Self {
        self.code(if condition { Code::Done } else { Code::No })
    }

    /// Prints to stdout. A reader that stops early, as in `idem status | head -1`, is not an error.
    pub(crate) fn print(self, is_json: bool) -> Result<Code, Failure> {
        let output = if is_json { self.json } else { self.text };
        let mut stdout = std::io::stdout().lock();
        let written = stdout.write_all(&output).and_then(|()| stdout.flush());
        match written {
            Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(Failure::new(
                Code::Failed,
                format!("the output could not be written: {error}"),
            )),
            _ => Ok(self.code),
        }
    }
}

/// Adds a final line break if the text lacks one.
fn lines(mut text: String) -> Vec<u8> {
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text.into_bytes()
}
