//! Recognises a key that is written like a format string, as in `key = "{partition}-{offset}"`.

/// Returns advice on what to write instead, if the text is a template: its braces hold only names and their fields.
pub(crate) fn advice(argument: &str, text: &str) -> Option<String> {
    let is_code = text.contains(['(', '"']) || text.starts_with("if ") || text.starts_with("match ");
    if is_code {
        return None;
    }
    let parts: Option<Vec<&str>> = text.split('{').skip(1).map(placeholder).collect();
    let value = match parts?.as_slice() {
        [] => return None,
        [part] => (*part).to_owned(),
        parts => format!("({})", parts.join(", ")),
    };
    Some(format!(
        "`{argument}` is a Rust expression, not a template; write `{argument} = \"{value}\"`"
    ))
}

/// Returns the name in a placeholder, given the text after its opening brace.
fn placeholder(rest: &str) -> Option<&str> {
    let (inside, _) = rest.split_once('}')?;
    // Leave out a format such as `:?`.
    let name = inside.split(':').next()?.trim();
    let is_name = name.starts_with(|c: char| c.is_alphabetic() || c == '_')
        && name.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '.');
    if is_name { Some(name) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_gets_the_tuple_of_its_placeholders_and_code_gets_no_advice() {
        for (text, value) in [
            ("{partition}:{offset}", "(partition, offset)"),
            ("${event.source}_${event.id}", "(event.source, event.id)"),
            ("order {id:08}", "id"),
        ] {
            let advice = advice("key", text).unwrap_or_default();
            assert!(advice.ends_with(&format!("`key = \"{value}\"`")), "{text}: {advice}");
        }
        for text in [
            "event.",
            "{}-{}",
            "{id",
            "if old { a } else { b",
            "format!(\"{id}\"",
            "{a + b}:{c}",
        ] {
            assert_eq!(advice("key", text), None, "{text}");
        }
    }
}
