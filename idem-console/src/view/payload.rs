//! Shows a payload as formatted JSON, as text or in hexadecimal, and shows how two payloads differ.

use std::borrow::Cow;
use std::io::Write as _;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use idem::internal::decode;
use maud::{Html, html};
use serde_json::value::RawValue;
use similar::{ChangeTag, TextDiff};

use crate::text::{count, is_deceptive, visible};
use crate::view::parts::hidden;
use crate::visit::Visit;

/// The largest payload that is formatted, or can be corrected in a form.
pub(crate) const MOST_FORMATTED: usize = 128 << 10;

/// How much of a binary payload is shown.
const MOST_DUMPED: usize = 4 << 10;

/// JSON is indented to at most this depth. Otherwise a payload of nested brackets could grow to gigabytes.
const MOST_INDENTED: usize = 12;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    Json,
    Text,
    Hex,
}

impl Form {
    /// The form in which a browser can show the payload.
    fn detect(payload: &[u8]) -> Self {
        match str::from_utf8(payload) {
            Ok(text) if text.len() <= MOST_FORMATTED && check_json(text).is_ok() => Self::Json,
            Ok(text) if !text.contains(|c: char| c.is_ascii() && c != '\r' && is_deceptive(c)) => Self::Text,
            _ => Self::Hex,
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Json => "JSON",
            Self::Text => "text",
            Self::Hex => "binary, in hexadecimal",
        }
    }
}

/// How the editor's text is converted back into a payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Encoding {
    pub(crate) form: Form,
    pub(crate) is_gzip: bool,
    has_crlf: bool,
}

impl Encoding {
    /// Chooses an encoding in which the payload survives a browser's form unchanged. Also returns the text to edit.
    pub(crate) fn detect(payload: &[u8]) -> (Self, String) {
        // Edit a gzip payload in decompressed form, unless that is too large.
        let inflated = inflated(payload).filter(|inflated| inflated.len() <= MOST_FORMATTED);
        let is_gzip = inflated.is_some();
        let plain = inflated.as_deref().unwrap_or(payload);

        // Choose between JSON, text and hexadecimal. For text, remember whether its line breaks have to become CR LF
        // again.
        let mut form = Form::detect(plain);
        let has_crlf = form == Form::Text && plain.contains(&b'\r');

        // Edit mixed line endings in hexadecimal, because a browser's form would make them all alike.
        if has_crlf && editable(plain, form).replace('\r', "").replace('\n', "\r\n").as_bytes() != plain {
            form = Form::Hex;
        }
        (
            Self {
                form,
                is_gzip,
                has_crlf,
            },
            editable(plain, form),
        )
    }

    /// The word that stands for this encoding in a form.
    pub(crate) fn name(self) -> String {
        let form = match self.form {
            Form::Hex => "hex",
            Form::Json | Form::Text => {
                if self.has_crlf {
                    "crlf"
                } else {
                    "text"
                }
            }
        };
        format!("{form}{}", if self.is_gzip { ".gz" } else { "" })
    }

    pub(crate) fn named(name: &str) -> Self {
        let (form, compression) = name.split_once('.').unwrap_or((name, ""));
        Self {
            form: if form == "hex" { Form::Hex } else { Form::Text },
            is_gzip: compression == "gz",
            has_crlf: form == "crlf",
        }
    }

    pub(crate) fn label(self) -> String {
        label(self.form, self.is_gzip)
    }

    /// The payload that an edited text stands for. Returns `None` for invalid hexadecimal.
    pub(crate) fn encode(self, text: &str) -> Option<Vec<u8>> {
        let plain = match self.form {
            Form::Hex => hex::decode(text.split_whitespace().collect::<String>()).ok()?,
            Form::Json | Form::Text => {
                if self.has_crlf {
                    text.replace('\n', "\r\n").into()
                } else {
                    text.into()
                }
            }
        };

        if !self.is_gzip {
            return Some(plain);
        }

        let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
        encoder.write_all(&plain).and_then(|()| encoder.finish()).ok()
    }
}

fn label(form: Form, is_gzip: bool) -> String {
    format!(
        "{}{}",
        form.label(),
        if is_gzip { ", compressed with gzip" } else { "" }
    )
}

/// Decompresses a gzip payload, or returns `None` for any other. Stops one byte after what a page shows, because a few
/// kilobytes may expand to gigabytes.
#[must_use]
pub fn inflated(payload: &[u8]) -> Option<Vec<u8>> {
    if !decode::is_gzip(payload) {
        return None;
    }
    let mut inflated = decode::inflate(payload, MOST_FORMATTED).ok()?;
    // Blank out a character that the limit cut in half, which would make the text look binary.
    if inflated.len() > MOST_FORMATTED
        && let Err(error) = str::from_utf8(&inflated)
        && error.error_len().is_none()
    {
        inflated[error.valid_up_to()..].fill(b' ');
    }
    Some(inflated)
}

fn plain(payload: &[u8]) -> Cow<'_, [u8]> {
    inflated(payload).map_or(Cow::Borrowed(payload), Cow::Owned)
}

pub(crate) fn check_json(text: &str) -> serde_json::Result<()> {
    serde_json::from_str::<&RawValue>(text).map(drop)
}

/// Converts a payload into the text that the editor and the diff show.
fn editable(payload: &[u8], form: Form) -> String {
    let text = String::from_utf8_lossy(payload);
    match form {
        Form::Json if check_json(&text).is_ok() => tokens(&text).into_iter().map(|(_, token)| token).collect(),
        Form::Json | Form::Text => text.replace("\r\n", "\n"),
        Form::Hex => payload.chunks(16).map(|line| spaced(line) + "\n").collect(),
    }
}

fn spaced(bytes: &[u8]) -> String {
    let pairs: Vec<String> = bytes.iter().map(|byte| hex::encode([*byte])).collect();
    pairs.join(" ")
}

/// Splits valid JSON into indented tokens, each with its CSS class. Works on the text, because parsing would round
/// large numbers and drop repeated keys.
fn tokens(json: &str) -> Vec<(Option<&'static str>, String)> {
    // Returns a line break, with the indentation for this depth.
    let line = |depth: usize| format!("\n{}", "  ".repeat(depth.min(MOST_INDENTED)));
    let mut tokens = Vec::new();
    let mut rest = json.trim();
    let mut depth = 0_usize;
    while let Some(first) = rest.chars().next() {
        // Split off the next token: a string, a punctuation mark, or a literal such as a number.
        let length = match first {
            '"' => string_length(rest),
            '{' | '[' | '}' | ']' | ',' | ':' => 1,
            _ => rest.find([',', '}', ']']).unwrap_or(rest.len()),
        };
        let (token, after) = rest.split_at(length);
        rest = after.trim_start();

        tokens.push(match first {
            // Keep an empty object or array on one line.
            '{' | '[' if rest.starts_with(['}', ']']) => {
                let (close, after) = rest.split_at(1);
                rest = after.trim_start();
                (None, format!("{token}{close}"))
            }
            '{' | '[' => {
                depth += 1;
                (None, format!("{token}{}", line(depth)))
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                (None, line(depth) + token)
            }
            ',' => (None, format!(",{}", line(depth))),
            ':' => (None, ": ".to_owned()),
            '"' if rest.starts_with(':') => (Some("key"), token.to_owned()),
            '"' => (Some("string"), token.to_owned()),
            _ => (Some("literal"), token.trim_end().to_owned()),
        });
    }
    tokens
}

/// The length of the string at the start of `json`, with its quotes.
fn string_length(json: &str) -> usize {
    let mut is_escaped = false;
    let end = json.bytes().skip(1).position(|byte| {
        let is_end = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(json.len(), |end| end + 2)
}

/// Renders a card that shows a payload as JSON, text or hexadecimal. `download` is the URL of the whole payload. If the
/// console hides data, the card only gives the payload's size and format.
pub(crate) fn card(visit: &Visit, title: &str, payload: &[u8], download: Option<String>) -> Html {
    let size = count(payload.len() as u64, "byte");

    // `plain` decompresses a gzip payload, and borrows any other.
    let plain = plain(payload);
    let is_gzip = matches!(plain, Cow::Owned(_));
    let payload = &*plain;
    let form = Form::detect(payload);
    let most = if form == Form::Hex { MOST_DUMPED } else { MOST_FORMATTED };

    html! {
        section.card {
            div.head {
                h2 { (title) }
                span.faint { (size) ", " (label(form, is_gzip)) }
                @if visit.shows_data() {
                    @if let Some(url) = download { a.end href=(url) download { "Download" } }
                }
            }
            @if visit.shows_data() {
                (block(payload.get(..most).unwrap_or(payload), form))
                @if payload.len() > most { p.pad.faint { "Only the first " (most >> 10) " KiB are shown." } }
            } @else { p.pad { (hidden()) } }
        }
    }
}

/// Renders a payload as highlighted JSON, as text, or as a hex dump. `visible` escapes the characters that could
/// mislead a reader.
fn block(payload: &[u8], form: Form) -> Html {
    let printable = |byte: &u8| {
        if byte.is_ascii_graphic() || *byte == b' ' {
            char::from(*byte)
        } else {
            '.'
        }
    };

    html! {
        pre.payload.dump[form == Form::Hex] tabindex="0" {
            @match form {
                Form::Json => {
                    @for (class, token) in tokens(&String::from_utf8_lossy(payload)) {
                        @if let Some(class) = class { span class=(class) { (visible(&token)) } } @else { (token) }
                    }
                }
                Form::Text => { (visible(&editable(payload, form))) }
                Form::Hex => {
                    // Each line has its offset, 16 bytes in hexadecimal that are padded to 49 columns, and the same
                    // bytes as text.
                    @for (index, line) in payload.chunks(16).enumerate() {
                        span.faint { (format!("{:04x}  ", index * 16)) } (format!("{:49}", spaced(line)))
                        span.string { (line.iter().map(printable).collect::<String>()) } "\n"
                    }
                }
            }
        }
    }
}

/// Renders the lines in which two payloads differ, with three lines of context.
pub(crate) fn diff(old: &[u8], new: &[u8]) -> Html {
    // Decompress both payloads, and format them alike: in hexadecimal if either is binary, and otherwise as indented
    // JSON or plain text.
    let old = &*plain(old);
    let new = &*plain(new);
    let is_binary = [old, new].iter().any(|payload| Form::detect(payload) == Form::Hex);
    let form = if is_binary { Form::Hex } else { Form::Json };
    let as_lines = |payload: &[u8]| editable(payload, form).trim_end_matches('\n').to_owned() + "\n";
    let old = as_lines(old);
    let new = as_lines(new);

    // Limit the time for the comparison. After that, the result is still correct, but may show more changed lines.
    let diff = TextDiff::configure()
        .timeout(Duration::from_millis(200))
        .diff_lines(old.as_str(), new.as_str());
    let hunks = diff.grouped_ops(3);

    html! {
        @if hunks.is_empty() { p.pad.faint { "The payloads differ at most in their white space." } }
        @for hunk in &hunks {
            div.diff {
                @for change in hunk.iter().flat_map(|operation| diff.iter_changes(operation)) {
                    @let line = visible(change.value().trim_end_matches('\n'));
                    @match change.tag() {
                        ChangeTag::Delete => { del { "− " (line) } }
                        ChangeTag::Insert => { ins { "+ " (line) } }
                        ChangeTag::Equal => { span { "  " (line) } }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_json_changes_only_its_white_space() {
        let json = br#" {"b":[1e400 , 123456789012345678901234567890,{ }],"a":"x\\","a":"\",:{[" ,"c":[]} "#;
        let expected = "{\n  \"b\": [\n    1e400,\n    123456789012345678901234567890,\n    {}\n  ],\n  \
            \"a\": \"x\\\\\",\n  \"a\": \"\\\",:{[\",\n  \"c\": []\n}";
        assert_eq!(editable(json, Form::detect(json)), expected);
    }

    #[test]
    fn formatting_deeply_nested_json_increases_its_size_by_a_bounded_factor() {
        let json = "[".repeat(60_000) + &"]".repeat(60_000);
        assert!(editable(json.as_bytes(), Form::Json).len() < json.len() * 30);
    }

    #[test]
    fn a_payload_that_is_not_edited_comes_back_byte_for_byte() {
        let gzip = Encoding::named("text.gz").encode("a\nb").unwrap_or_default();
        for (payload, name) in [
            (&b"a\n\tb"[..], "text"),
            (b"a\r\nb\r\n", "crlf"),
            (b"a\r\nb\n", "hex"),
            (b"a\rb", "hex"),
            (b"a\0", "hex"),
            (b"\xff", "hex"),
            (&gzip, "text.gz"),
            (&gzip[..gzip.len() - 1], "hex"),
        ] {
            let (encoding, text) = Encoding::detect(payload);
            assert_eq!(encoding.name(), name, "{payload:?}");
            assert_eq!(Encoding::named(name).encode(&text).unwrap_or_default(), payload);
        }
    }

    #[test]
    fn decompressing_a_large_payload_stops_at_the_display_limit() {
        let bomb = Encoding::named("text.gz")
            .encode(&"é".repeat(MOST_FORMATTED))
            .unwrap_or_default();
        let inflated = inflated(&bomb).unwrap_or_default();
        assert_eq!(
            (inflated.len(), Form::detect(&inflated)),
            (MOST_FORMATTED + 1, Form::Text)
        );
        assert_eq!(Encoding::detect(&bomb).0.name(), "hex");
    }
}
