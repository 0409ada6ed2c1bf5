//! Finds a message's id in text that someone has pasted from a log, a ticket, a spreadsheet or a URL.

const QUOTES: &str = "\"'`“”‘’„«»";

/// Lists the ids that the pasted text may stand for, the most literal first. Keys are compared exactly, so the search
/// tries each in turn.
pub(super) fn candidates(pasted: &str) -> Vec<String> {
    // Undo what word processors and web pages do to text, such as adding invisible characters or changing hyphens.
    let plain: String = pasted.chars().filter_map(plain).collect();
    let mut all = vec![pasted.to_owned(), pasted.trim().to_owned(), plain.trim().to_owned()];

    // The id may come from a URL, so percent-decode it, by parsing it as a form's value. Keep a `+` from becoming a
    // space.
    let decoded: Vec<(String, String)> =
        serde_urlencoded::from_str(&format!("={}", plain.replace('+', "%2B"))).unwrap_or_default();
    let decoded = decoded.first().map_or(&plain, |(_, value)| value);

    // `bare` strips quotes, brackets and punctuation, and `value_of` strips a label such as `id=`. Try each result as
    // it is, in the usual spellings of a UUID, and in both cases.
    let whole = bare(&plain);
    for id in [whole, bare(decoded), value_of(whole).map_or(whole, bare)] {
        all.push(id.to_owned());
        all.extend(uuids(id));
        all.extend([id.to_lowercase(), id.to_uppercase()]);
    }

    // Remove empty and repeated spellings, but keep the order.
    let mut spellings = Vec::new();
    for spelling in all {
        if !spelling.is_empty() && !spellings.contains(&spelling) {
            spellings.push(spelling);
        }
    }
    spellings
}

/// Strips labels, quotes and punctuation from the pasted text, for a search in payloads.
pub(super) fn core(pasted: &str) -> String {
    let plain: String = pasted.chars().filter_map(plain).collect();
    let whole = bare(&plain);
    value_of(whole).map_or(whole, bare).to_owned()
}

/// Undoes what word processors, web pages and input methods do to a character.
fn plain(character: char) -> Option<char> {
    match character {
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}' => None,
        '\u{2010}'..='\u{2015}' | '\u{2212}' => Some('-'),
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(character) - 0xfee0),
        other => Some(other),
    }
}

/// The text without white space, quotes and brackets around it, and without a sentence's punctuation.
fn bare(text: &str) -> &str {
    let surrounds = |c: char| c.is_whitespace() || QUOTES.contains(c) || "\\*()[]{}<>".contains(c);
    text.trim_start_matches(|c| surrounds(c) || "#=".contains(c))
        .trim_end_matches(|c| surrounds(c) || ".,;:!?".contains(c))
}

/// Returns the value in `id=7`, `"id": "7"` or `Message ID: 7`. Does not split at a bare colon, which may be part of a
/// key, as in `order:7`.
fn value_of(text: &str) -> Option<&str> {
    let separators = ["\":", ": ", "="];
    separators
        .iter()
        .find_map(|separator| Some(text.split_once(separator)?.1))
}

/// The usual ways to write a UUID, if the text is one.
fn uuids(text: &str) -> Vec<String> {
    let digits = text
        .to_ascii_lowercase()
        .trim_start_matches("urn:uuid:")
        .replace('-', "");
    if digits.len() != 32 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Vec::new();
    }
    let hyphenated = [0..8, 8..12, 12..16, 16..20, 20..32]
        .map(|part| &digits[part])
        .join("-");
    vec![hyphenated.clone(), hyphenated.to_uppercase(), digits]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_extracted_from_pasted_text() {
        const UUID: &str = "0193b6a2-beef-7000-8000-00000000abcd";
        for (pasted, id) in [
            ("\u{feff}order-901\r\n", "order-901"),
            ("\u{a0}“Order–901”.", "order-901"),
            ("\"order_id\": \"order-901\",", "order-901"),
            ("{\\\"id\\\":\\\"order-901\\\"}", "order-901"),
            ("Message ID: `order-901`", "order-901"),
            ("id=order-901", "order-901"),
            ("=\"00901\"", "00901"),
            ("acme%7Corder+1", "acme|order+1"),
            ("'YWJj=='", "YWJj=="),
            ("01arz3ndektsv4rrffq69g5fav", "01ARZ3NDEKTSV4RRFFQ69G5FAV"),
            ("{0193B6A2-BEEF-7000-8000-00000000ABCD}", UUID),
            ("0193b6a2beef7000800000000000abcd", UUID),
            ("urn:uuid:0193b6a2-beef-7000-8000-00000000abcd", UUID),
        ] {
            let spellings = candidates(pasted);
            assert_eq!(spellings[0], pasted);
            assert!(
                spellings.iter().any(|spelling| spelling == id),
                "{pasted:?} gave {spellings:?}"
            );
        }

        assert_eq!(candidates("order:7"), ["order:7", "ORDER:7"]);
    }
}
