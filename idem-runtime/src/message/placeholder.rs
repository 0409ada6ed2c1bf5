//! Recognises what producers send when they forget to set an id.

const WORDS: [&str; 4] = ["null", "None", "undefined", "[object Object]"];

const NIL_UUID: &str = "00000000-0000-0000-0000-000000000000";

/// Returns the placeholder that a key's whole stored form is, if any. The nil UUID is left out, because a real message may have it.
pub(crate) fn whole(key: &str) -> Option<&'static str> {
    let word = WORDS.into_iter().find(|word| *word == unquoted(key));
    word.or((key == "\"\"").then_some("\"\""))
}

/// Returns the placeholder that a key's stored form ends in: as the whole key, as the last part of a tuple,
/// after a sender's name and a colon, or after an envelope's source and a space.
pub(crate) fn last(key: &str) -> Option<&'static str> {
    let part = key.rsplit('|').next()?;
    // A source is a URI, which has no space of its own.
    let ids = [Some(("", part)), part.rsplit_once(':'), part.split_once(' ')];
    ids.into_iter().flatten().find_map(|(_, id)| whole(id))
}

/// Finds a placeholder in a key's stored form: the whole key, a part of a tuple, or an id after its sender's name. The nil
/// UUID counts only as the whole key, because in a tuple it often names a default tenant.
pub(crate) fn find(key: &str) -> Option<&str> {
    if unquoted(key) == NIL_UUID {
        return Some(key);
    }
    let mut ids = key.split('|').filter_map(|part| part.rsplit(':').next());
    ids.find(|id| WORDS.contains(&unquoted(id)) || *id == "\"\"")
}

/// Returns the placeholder that a webhook's id has after its sender's name or its tenant, if any.
#[must_use]
pub fn placeholder_after(sender: &str, id: &str) -> Option<&'static str> {
    let (scope, own) = id.strip_prefix(sender)?.split_once(':')?;
    whole(own).filter(|_| !sender.is_empty() && (scope.is_empty() || scope.starts_with('/')))
}

/// Whether a message's id is the nil UUID, by itself or after this sender's name.
#[must_use]
pub fn is_nil_uuid(sender: &str, id: &str) -> bool {
    let own = id.strip_prefix(sender).and_then(|rest| rest.strip_prefix(':'));
    unquoted(own.unwrap_or(id)) == NIL_UUID
}

/// Removes the quotes that `to_string` gives a JSON string.
fn unquoted(text: &str) -> &str {
    text.trim_matches('"')
}

#[cfg(test)]
mod tests {
    use super::{NIL_UUID, find, last};

    #[test]
    fn only_a_whole_last_part_is_a_placeholder() {
        for (key, expected) in [
            ("acme|undefined", Some("undefined")),
            ("acme|\"null\"", Some("null")),
            ("stripe:None", Some("None")),
            ("/shop [object Object]", Some("[object Object]")),
            ("null|7", None),
            ("the value is null", None),
            ("acme|annull", None),
            ("acme|", None),
        ] {
            assert_eq!(last(key), expected, "{key}");
        }
    }

    #[test]
    fn a_placeholder_is_found_as_a_whole_id_but_not_inside_one() {
        for (key, expected) in [
            ("null", Some("null")),
            ("\"undefined\"", Some("\"undefined\"")),
            ("\"\"", Some("\"\"")),
            ("acme|None", Some("None")),
            ("stripe:[object Object]", Some("[object Object]")),
            (NIL_UUID, Some(NIL_UUID)),
            (&format!("{NIL_UUID}|7"), None),
            ("annulled", None),
            ("null-7", None),
            ("order:", None),
        ] {
            assert_eq!(find(key), expected, "{key}");
        }
    }
}
