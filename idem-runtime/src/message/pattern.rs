//! Matches a message's type against a route's pattern, with the wildcards of both NATS and AMQP.

/// The characters that can separate words. A dot always does. Each of the others does only in a pattern that has it
/// next to a wildcard.
const SEPARATORS: [char; 5] = ['.', ':', '/', '-', '_'];

/// A route's pattern, which consists of words between separators. `*` matches one word, `#` any number, and a final `>`
/// at least one.
#[derive(Debug, Clone)]
pub struct Pattern {
    /// The pattern, as the program wrote it.
    pub text: String,
    separators: Vec<char>,
}

impl Pattern {
    /// Reads a pattern without checking it.
    #[must_use]
    pub fn new(text: &str) -> Self {
        let mut separators = vec!['.'];
        let mut words = split(text, &SEPARATORS).peekable();
        while let Some((before, word)) = words.next() {
            let after = words.peek().and_then(|(separator, _)| *separator);
            if matches!((word, after), ("*" | "#", _) | (">", None)) {
                separators.extend(before.into_iter().chain(after));
            }
        }
        Self {
            text: text.to_owned(),
            separators,
        }
    }

    /// Fails, with a remedy, if the pattern is empty or has a wildcard in a place where it cannot work.
    #[allow(clippy::missing_errors_doc, reason = "the summary says it")]
    pub fn check(&self) -> Result<(), String> {
        let words: Vec<&str> = self.text.split(&self.separators[..]).collect();
        let is_partial = |word: &&str| word.len() > 1 && word.contains('*');
        let fault = if self.text.is_empty() {
            "is empty; write the message's type, or `#` for all types"
        } else if words.iter().any(is_partial) {
            "has a `*` within a word, but a wildcard stands for a whole word between `.`, `:`, `/`, `-` or `_`, as in \
             `orders.*`"
        } else if words.iter().rev().skip(1).any(|word| *word == ">") {
            "has a `>` before its end; write `#` for any number of words"
        } else {
            return Ok(());
        };
        Err(format!("the pattern `{}` {fault}", self.text))
    }

    /// Whether the message type `kind` matches this pattern, in which `*` stands for one word, `>` for one or more, and
    /// `#` for any number. This uses dynamic programming instead of backtracking, so the time is at worst proportional
    /// to the product of the two lengths, whatever a producer sends.
    #[must_use]
    pub fn matches(&self, kind: &str) -> bool {
        if self.text == "#" {
            return true;
        }
        if !self.text.contains(['*', '#', '>']) {
            return self.text == kind;
        }

        // `ends[i]` says whether the pattern's words so far can match the type up to and including its word `i`.
        let mut ends = vec![false; split(kind, &self.separators).count()];
        // Whether the pattern's words so far can match no word at all.
        let mut can_be_empty = true;
        for (wanted_separator, wanted) in split(&self.text, &self.separators) {
            let takes_many = matches!(wanted, "#" | ">");
            // Whether the earlier pattern words can match everything before the type's current word.
            let mut can_start = can_be_empty;
            // Whether `wanted` can consume the type's current word.
            let mut is_taken = false;
            for ((separator, word), end) in split(kind, &self.separators).zip(&mut ends) {
                // A word fits if the same separator precedes it, and `wanted` is a wildcard or that word.
                let fits = (separator.is_none() || separator == wanted_separator)
                    && (takes_many || wanted == "*" || wanted == word);

                // `wanted` either begins at this word, or continues from the previous one.
                is_taken = (can_start && fits) || (takes_many && is_taken);

                // Read the old value before replacing it. `#` may match no word, so it keeps an earlier match.
                can_start = *end;
                *end = is_taken || (wanted == "#" && *end);
            }
            can_be_empty &= wanted == "#";
        }
        ends.last() == Some(&true)
    }
}

/// Splits `text` into words, each with the separator before it. The first word has none.
fn split<'a>(text: &'a str, separators: &'a [char]) -> impl Iterator<Item = (Option<char>, &'a str)> {
    let found = text
        .chars()
        .filter(|character| separators.contains(character))
        .map(Some);
    std::iter::once(None).chain(found).zip(text.split(separators))
}

/// Splits a type, an id or a pattern into the name of its sender, which is empty if there is none, and the rest.
#[must_use]
pub fn split_sender(text: &str) -> (&str, &str) {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    match text.split_once(':') {
        Some((sender, rest)) if sender.bytes().all(is_allowed) => (sender, rest),
        _ => ("", text),
    }
}

#[cfg(test)]
mod tests {
    use super::Pattern;

    #[test]
    fn a_wildcard_in_a_pattern_matches_only_whole_words() {
        for (pattern, matching, others) in [
            ("a.b", "a.b", "a a.b.c a.bc A.b"),
            ("a.*", "a.b a.*", "a a.b.c b.a"),
            ("*.b.*", "a.b.c", "a.b b.c a.c.b"),
            ("a.>", "a.b a.b.c", "a b.a"),
            ("a.#", "a a.b a.b.c", "b.a ab"),
            ("#.c", "c a.c a.c.c", "c.a a"),
            ("a.#.b.#.c", "a.b.c a.b.b.x.c a.x.b.c.c", "a.c a.b.c.x a.c.b"),
            ("#.*", "a a.b ..", ""),
            ("a.*", "a.b:c a.b/c a.b-c_d", "a:b"),
            ("a.b:*", "a.b:c a.b:c-d", "a.b a.b.c a:b:c a.b:c:d a.b:c.d"),
            ("#:c", "c a:c a.b:c", "a.c a:cc"),
            ("a.b:#", "a.b a.b:c a.b:c.d", "a.b.c:d"),
            ("a/*/c/>", "a/b/c/d a/b:b/c/d/e", "a/b/c a/b.c/d"),
            ("a_*-c", "a_b-c", "a-b_c"),
            ("C#.List<T>", "C#.List<T>", "C.List<T>"),
        ] {
            let pattern = Pattern::new(pattern);
            assert_eq!(pattern.check(), Ok(()));
            for kind in matching.split(' ') {
                assert!(pattern.matches(kind), "{pattern:?} {kind}");
            }
            for kind in others.split_whitespace() {
                assert!(!pattern.matches(kind), "{pattern:?} {kind}");
            }
        }
    }

    #[test]
    fn an_empty_pattern_or_a_misplaced_wildcard_is_refused_with_a_remedy() {
        for (pattern, remedy) in [("", "`#` for all"), ("orders*", "`orders.*`"), ("a.>.b", "write `#`")] {
            assert!(Pattern::new(pattern).check().is_err_and(|fault| fault.contains(remedy)));
        }
    }
}
