//! Prepares an error's text for the log, which more people can read than the tables.

use std::borrow::Cow;

/// An error may quote a whole message.
const MOST_BYTES: usize = 1000;

/// What stands for the part of a URL that was cut.
const CUT: &str = "…";

/// Returns the start of an error's text, without the queries and passwords of its URLs. HTTP clients quote the URL of a request
/// that has failed, and many APIs take their token there.
#[must_use]
pub fn redact(error: &str) -> Cow<'_, str> {
    if !error.contains("://") {
        return error[..error.floor_char_boundary(MOST_BYTES)].into();
    }
    let mut text = String::new();
    let mut rest = error;
    while text.len() < MOST_BYTES
        && let Some((before, after)) = rest.split_once("://")
    {
        // A sentence's punctuation may follow the URL.
        let ends_url = |c: char| c.is_whitespace() || "\"`<>".contains(c);
        let word = after.split(ends_url).next().unwrap_or_default();
        let url = word.trim_end_matches([')', ']', '\'', '.', ',', ':', ';', '\\']);
        rest = &after[url.len()..];

        text.push_str(before);
        text.push_str("://");
        push_without_secrets(&mut text, url);
    }
    text.push_str(rest);
    text.truncate(text.floor_char_boundary(MOST_BYTES));
    text.into()
}

/// Appends what follows a URL's scheme. A user's name is cut with the password, because it may be a token itself.
fn push_without_secrets(text: &mut String, mut url: &str) {
    let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
    // A password that was not encoded may contain those three characters. What follows its colon is then no port.
    let is_port = |text: &str| text.ends_with(']') || text.bytes().all(|byte| byte.is_ascii_digit());
    let is_cut_short = !authority.contains('@') && authority.rsplit_once(':').is_some_and(|(_, last)| !is_port(last));
    let with_password = if is_cut_short { url } else { authority };
    if let Some(at) = with_password.rfind('@') {
        text.push_str(CUT);
        url = &url[at..];
    }

    // The last `@` may have been in the query.
    let (address, query) = url.split_at(url.find(['?', '#', '&']).unwrap_or(url.len()));
    text.push_str(address);
    if query.len() > 1 {
        text.extend([&query[..1], CUT]);
    } else {
        text.push_str(query);
    }
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn queries_and_passwords_are_cut_from_each_url() {
        for (error, logged) in [
            (
                "error sending request for url (https://api.test/v1?token=s3(r)t&a=1): refused",
                "error sending request for url (https://api.test/v1?…): refused",
            ),
            (
                r#"url: "postgres://ann:p@ss@db:5432/shop", then https://t0ken@git.test#access=1."#,
                r#"url: "postgres://…@db:5432/shop", then https://…@git.test#…."#,
            ),
            ("is https://a.test/users/@ann up?", "is https://a.test/users/@ann up?"),
            ("amqp://ann:a/b@mq/x?mail=a@b.c&token=s3cret", "amqp://…@b.c&…"),
            ("amqp://ann:s3/c#r?t@mq/shop?a=1", "amqp://…@mq/shop?…"),
            (
                "http://[::1]:80/@ann http://[::1]/@ann",
                "http://[::1]:80/@ann http://[::1]/@ann",
            ),
            ("why? a=b ://", "why? a=b ://"),
        ] {
            assert_eq!(redact(error), logged);
        }
    }

    #[test]
    fn a_long_text_is_shortened_after_its_secrets_are_cut() {
        let error = format!(
            "{} amqp://ann:{}@broker/{}",
            "é".repeat(490),
            "s".repeat(50),
            "x".repeat(50)
        );
        let logged = redact(&error);
        assert!(logged.len() <= 1000 && logged.contains("amqp://…@broker"), "{logged}");
    }
}
