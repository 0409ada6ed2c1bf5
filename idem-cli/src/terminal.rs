//! Colours, messages on stderr, and questions.

mod escape;
mod width;

use std::fmt::Display;
use std::io::{self, IsTerminal, Write as _};

use anstream::stream::RawStream;
use anstream::{AutoStream, ColorChoice};
use anstyle::{AnsiColor, Style};

use crate::failure::{Code, Failure};

use escape::shown_lines;
pub(crate) use escape::{shown, shown_bytes, shown_json};
pub(crate) use width::{clip, columns, fit};

pub(crate) const BOLD: Style = Style::new().bold();
pub(crate) const FAINT: Style = Style::new().dimmed();
pub(crate) const RED: Style = AnsiColor::Red.on_default().bold();
pub(crate) const YELLOW: Style = AnsiColor::Yellow.on_default().bold();
pub(crate) const GREEN: Style = AnsiColor::Green.on_default().bold();

/// Styles text for stdout, if it is a terminal with colours.
pub(crate) fn paint(style: Style, text: &str) -> String {
    paint_if(has_colours(&io::stdout()), style, text)
}

fn paint_if(has_colours: bool, style: Style, text: &str) -> String {
    if has_colours {
        format!("{style}{text}{style:#}")
    } else {
        text.to_owned()
    }
}

/// Respects `NO_COLOR`, `CLICOLOR` and `TERM`.
fn has_colours(stream: &impl RawStream) -> bool {
    // Check for `TERM=dumb` here, because anstream assumes that every terminal has colours once `CI` is set.
    let is_dumb = std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    !is_dumb && AutoStream::choice(stream) != ColorChoice::Never
}

/// Prints to stderr why the command failed.
pub(crate) fn complain(failure: &Failure) {
    // If the user answered no at a prompt, print the message without the `error:` label.
    if failure.code == Code::Declined {
        return note(failure);
    }
    let error = paint_if(has_colours(&io::stderr()), RED, "error:");
    print_note(&format!("{error} {}", shown_lines(&failure.to_string())));
}

/// Prints a line to stderr. A closed stderr is not an error.
pub(crate) fn note(line: impl Display) {
    print_note(&shown_lines(&line.to_string()));
}

fn print_note(line: &str) {
    let line = fit(&io::stderr(), &without_passwords(line));
    writeln!(io::stderr().lock(), "{line}").ok();
}

/// Prints clap's help or usage error. Hides passwords, because such a message may repeat a misplaced URL.
pub(crate) fn print_usage(error: &clap::Error) {
    if error.use_stderr() {
        write_usage(io::stderr().lock(), error);
    } else {
        write_usage(io::stdout().lock(), error);
    }
}

fn write_usage(mut stream: impl RawStream + IsTerminal, error: &clap::Error) {
    let message = error.render();
    let plain = shown_lines(&message.to_string());
    // Print a message that needs escaping without colours, because colour codes would be escaped too.
    let message = if has_colours(&stream) && plain == message.to_string() {
        message.ansi().to_string()
    } else {
        plain
    };
    let message = fit(&stream, &without_passwords(&message));
    write!(stream, "{message}").ok();
}

/// Hides the passwords of URLs in a text.
fn without_passwords(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("://") {
        let (before, url) = rest.split_at(at + "://".len());
        let end = url.find(|c: char| c.is_whitespace() || c.is_control() || "'`\"".contains(c));
        let (url, behind) = url.split_at(end.unwrap_or(url.len()));
        out.push_str(before);
        // Split at the last `@`, because a password may contain an unescaped one.
        match (url.find(':'), url.rfind('@')) {
            // Mask the password, unless it is the placeholder `PASSWORD` from the example URLs in the help.
            (Some(colon), Some(host)) if colon < host && &url[colon + 1..host] != "PASSWORD" => {
                out.push_str(&url[..=colon]);
                out.push_str("***");
                out.push_str(&url[host..]);
            }
            _ => out.push_str(url),
        }
        rest = behind;
    }

    out.push_str(rest);
    out
}

/// Whether a user can be asked: the question goes to stderr, and the answer comes from stdin.
pub(crate) fn can_ask() -> bool {
    io::stdin().is_terminal() && io::stderr().is_terminal()
}

/// Asks a yes-or-no question. Anything but a yes is a no, and so is the end of the input. Ctrl-C ends the program.
pub(crate) fn ask(question: &str) -> bool {
    let question = fit(&io::stderr(), &format!("{} [y/N]", shown_lines(question)));
    write!(io::stderr().lock(), "{question} ").ok();
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).ok();
    if !answer.ends_with('\n') {
        note("");
    }
    matches!(answer.trim().to_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_in_a_url_is_replaced_with_asterisks() {
        for (text, hidden) in [
            ("no URL: a@b", "no URL: a@b"),
            ("'postgres://u:pw@h/db' found", "'postgres://u:***@h/db' found"),
            ("mysql://u:p:w@x@h/db and x", "mysql://u:***@h/db and x"),
            ("a://u:1@h, b://v:2@k", "a://u:***@h, b://v:***@k"),
            ("postgres://h:5432/db", "postgres://h:5432/db"),
            ("postgres://u@h:5432/db", "postgres://u@h:5432/db"),
            ("postgres://USER:PASSWORD@HOST", "postgres://USER:PASSWORD@HOST"),
        ] {
            assert_eq!(without_passwords(text), hidden);
        }
    }
}
