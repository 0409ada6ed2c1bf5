//! Compares two patterns of message types.

use idem::internal::Pattern;

/// Whether some type may match both patterns. If both have wildcards, only their fixed beginnings and ends are compared, so
/// the answer errs towards yes.
pub(crate) fn overlap(one: &str, other: &str) -> bool {
    match (fixed_ends(one), fixed_ends(other)) {
        (None, None) => one == other,
        (Some(_), None) => Pattern::new(one).matches(other),
        (None, Some(_)) => Pattern::new(other).matches(one),
        (Some((start, end)), Some((other_start, other_end))) => {
            (start.starts_with(other_start) || other_start.starts_with(start))
                && (end.ends_with(other_end) || other_end.ends_with(end))
        }
    }
}

/// What precedes the first wildcard and what follows the last, without the separators next to them, because `a.#` matches
/// `a`. Returns `None` if there is no wildcard.
fn fixed_ends(pattern: &str) -> Option<(&str, &str)> {
    const WILDCARDS: [char; 3] = ['*', '#', '>'];
    let is_separator = |c: char| c.is_ascii_punctuation();
    let (start, _) = pattern.split_once(WILDCARDS)?;
    let (_, end) = pattern.rsplit_once(WILDCARDS)?;
    Some((
        start.trim_end_matches(is_separator),
        end.trim_start_matches(is_separator),
    ))
}

#[cfg(test)]
mod tests {
    use super::overlap;

    #[test]
    fn p21_two_patterns_overlap_if_some_type_matches_both() {
        for (one, other, expected) in [
            ("orders.paid", "orders.paid", true),
            ("orders.paid", "orders.sent", false),
            ("orders.*", "orders.paid", true),
            ("orders.*", "users.paid", false),
            ("orders.*", "*.paid", true),
            ("#", "orders.>", true),
            ("orders.*", "users.*", false),
            ("*.paid", "*.sent", false),
        ] {
            assert_eq!(overlap(one, other), expected, "{one} {other}");
            assert_eq!(overlap(other, one), expected, "{other} {one}");
        }
    }
}
