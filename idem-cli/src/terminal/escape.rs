//! Escapes untrusted text, such as keys and results, so that it cannot control the terminal or reorder what it shows.

/// Escapes text from the database.
pub(crate) fn shown(text: &str) -> String {
    escape(text, |c| c.escape_default().to_string())
}

/// Like [`shown`], for a message of several lines.
pub(crate) fn shown_lines(text: &str) -> String {
    text.split('\n').map(shown).collect::<Vec<_>>().join("\n")
}

/// Like [`shown_lines`], with `\xff` for a byte that is not UTF-8.
pub(crate) fn shown_bytes(bytes: &[u8]) -> String {
    let chunks = bytes.utf8_chunks();
    chunks
        .flat_map(|chunk| [shown_lines(chunk.valid()), chunk.invalid().escape_ascii().to_string()])
        .collect()
}

/// Like [`shown_lines`], with JSON's own escapes, so a parser reads the same document.
pub(crate) fn shown_json(json: &str) -> String {
    escape(json, |c| match c {
        '\n' => c.into(),
        _ => format!("\\u{:04x}", u32::from(c)),
    })
}

/// Replaces the control characters of C0 and C1, line separators, and the formatting characters of
/// <https://www.unicode.org/reports/tr9/#Directional_Formatting_Characters>.
fn escape(text: &str, replace: impl Fn(char) -> String) -> String {
    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        let reorders =
            matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        if c.is_control() || reorders {
            escaped.push_str(&replace(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}
