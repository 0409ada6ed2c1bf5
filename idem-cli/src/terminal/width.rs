//! Wraps text to the terminal's width. Output to a pipe or a file is not wrapped, so that `grep` finds whole lines.

use std::io::IsTerminal;

use textwrap::core::display_width;
use textwrap::{Options, WordSplitter};

/// The number of columns, if the stream is a terminal.
pub(crate) fn columns(stream: &impl IsTerminal) -> Option<usize> {
    if !stream.is_terminal() {
        return None;
    }
    let (width, _) = terminal_size::terminal_size()?;
    Some(width.0.into())
}

/// Breaks long lines between words, with a hanging indent. A key or a URL stays whole, so it can be copied.
pub(crate) fn fit(stream: &impl IsTerminal, text: &str) -> String {
    let Some(columns) = columns(stream) else {
        return text.to_owned();
    };
    let lines = text.split('\n').map(|line| {
        if display_width(line) <= columns {
            return line.to_owned();
        }
        let indent = " ".repeat(indent(line));
        let options = Options::new(columns).subsequent_indent(&indent).break_words(false);
        textwrap::fill(line, options.word_splitter(WordSplitter::NoHyphenation))
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Shortens escaped text to this many columns, the last of which is then `…`.
pub(crate) fn clip(text: &str, columns: usize) -> String {
    if display_width(text) <= columns {
        return text.to_owned();
    }
    let mut used = 0;
    let fits = |c: &char| {
        used += display_width(c.encode_utf8(&mut [0; 4]));
        used < columns
    };
    text.chars().take_while(fits).chain(['…']).collect()
}

/// Returns the hanging indent for a wrapped line: the column after its label, or two more than its own indent.
fn indent(line: &str) -> usize {
    const LABELS: [&str; 6] = ["error:", "hint:", "->", "error", "warning", "note"];
    let line = anstream::adapter::strip_str(line).to_string();
    match line.trim_start().split_once(' ') {
        Some((label, text)) if LABELS.contains(&label) => line.len() - text.trim_start().len(),
        _ => line.len() - line.trim_start().len() + 2,
    }
}
