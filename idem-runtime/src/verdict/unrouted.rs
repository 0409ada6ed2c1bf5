//! Writes and reads the error of a message that has no route. A dead letter stores only its text, so that must not change.

const START: &str = "no route of `";
const MIDDLE: &str = "` matches the type ";

/// Returns the error of a message from this source, whose types no route matches.
#[must_use]
pub fn unrouted_error(source: &str, types: &[String]) -> String {
    let shown = types
        .iter()
        .take(8)
        .map(|kind| kind[..kind.floor_char_boundary(200)].escape_debug().to_string());
    format!(
        "{START}{source}{MIDDLE}`{}`; add one and replay this letter, or `ignore` the type",
        shown.collect::<Vec<_>>().join("` or `")
    )
}

/// The parts of such an error.
pub(crate) struct Unrouted<'a> {
    pub(crate) source: &'a str,
    /// The rest of the text, which begins with the message's types.
    rest: &'a str,
}

impl<'a> Unrouted<'a> {
    /// Returns `None` for any other error.
    pub(crate) fn read(error: &'a str) -> Option<Self> {
        let (source, rest) = error.strip_prefix(START)?.split_once(MIDDLE)?;
        Some(Self { source, rest })
    }

    /// Returns the pattern of the error's group. It keeps the message's type, because each type needs a route of its own,
    /// but hides the parts of the type that may be ids.
    pub(super) fn pattern(&self) -> String {
        const SEPARATORS: [char; 5] = ['.', ':', '/', '`', ' '];
        let mut pattern = "no route of ? matches the type ".to_owned();
        for part in self.rest.split_inclusive(SEPARATORS) {
            let word = part.trim_end_matches(SEPARATORS);
            let is_value = word.contains(|c: char| c.is_numeric() || c == '@');
            pattern.push_str(if is_value { "?" } else { word });
            pattern.push_str(&part[word.len()..]);
        }
        pattern
    }
}
