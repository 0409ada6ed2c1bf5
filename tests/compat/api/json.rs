//! What a JSON document promises: its fields and their types.

use serde_json::Value;

use crate::snapshot::Promises;

/// The fields whose values are words from a fixed set, which scripts compare.
const WORDS: [&str; 6] = ["database", "settled_as", "severity", "state", "status", "table"];

/// Adds the path and the type of this value, and of each value inside it.
pub(crate) fn note(seen: &mut Promises, path: &str, value: &Value) {
    let kind = match value {
        // A field that is null today may get a value later.
        Value::Null => return,
        Value::Bool(_) => "a boolean".to_owned(),
        Value::Number(_) => "a number".to_owned(),
        // The name of a day's table has its date.
        Value::String(word) if is_word(path) && !word.contains(|c: char| c.is_ascii_digit()) => value.to_string(),
        Value::String(_) => "a string".to_owned(),
        Value::Array(items) => {
            for item in items {
                note(seen, &format!("{path}[]"), item);
            }
            "an array".to_owned()
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                let path = format!("{path}.{name}");
                note(seen, &path, field);
                seen.insert(path);
            }
            return;
        }
    };
    seen.insert(format!("{path} is {kind}"));
}

fn is_word(path: &str) -> bool {
    path.rsplit('.').next().is_some_and(|field| WORDS.contains(&field))
}
