//! Prepares an error's text for the log, which more people can read than the tables.
//!
//! HTTP clients quote the URL of a request that has failed, and APIs take their tokens in its path, its query or its password. So the
//! log only shows a URL's scheme, host and port.

use std::borrow::Cow;

/// An error may quote a whole message.
const MAX_BYTES: usize = 1000;

/// What stands for the part of a URL that was cut.
const CUT: &str = "…";

/// How the URLs in idem's own advice go on after their schemes: links to its docs, and patterns for a broker's URL.
const OWN_URLS: [&str; 3] = ["docs.rs/idem-sqlx/", "HOST:", "USER:PASSWORD@HOST:"];

/// Returns the start of an error's text, with its URLs [cut](redact_urls).
#[must_use]
pub fn redact(error: &str, public: &[&str]) -> String {
    let text = redact_urls(error, public);
    text[..text.floor_char_boundary(MAX_BYTES)].to_owned()
}

/// Cuts each URL in an error's text down to its scheme, host and port. A URL stays whole if it is part of idem's own advice, or of one
/// of the `public` texts, which the log shows anyway. A message's id may be a URL, for example.
#[must_use]
pub fn redact_urls<'e>(error: &'e str, public: &[&str]) -> Cow<'e, str> {
    if !error.contains("://") {
        return error.into();
    }
    let mut text = String::new();
    let mut rest = error;
    while let Some((before, after)) = rest.split_once("://") {
        // A sentence's punctuation may follow the URL.
        let ends_url = |c: char| c.is_whitespace() || "\"`<>".contains(c);
        let word = after.split(ends_url).next().unwrap_or_default();
        let url = word.trim_end_matches([')', ']', '\'', '.', ',', ':', ';', '\\']);
        rest = &after[url.len()..];

        text.push_str(before);
        text.push_str("://");
        if OWN_URLS.iter().any(|own| url.starts_with(own)) || public.iter().any(|shown| shown.contains(url)) {
            text.push_str(url);
        } else {
            push_host_and_port(&mut text, url);
        }
    }
    text.push_str(rest);
    text.into()
}

/// Appends what the log may show of the part of a URL that follows its scheme. A user's name is cut with the password, because it may be
/// a token itself.
fn push_host_and_port(text: &mut String, mut url: &str) {
    let authority = url.split(['/', '?', '#']).next().unwrap_or_default();
    // A password that was not encoded may contain those three characters. What follows its colon is then no port.
    let is_port = |text: &str| text.ends_with(']') || text.bytes().all(|byte| byte.is_ascii_digit());
    let is_cut_short = !authority.contains('@') && authority.rsplit_once(':').is_some_and(|(_, last)| !is_port(last));
    let with_password = if is_cut_short { url } else { authority };
    if let Some(at) = with_password.rfind('@') {
        text.extend([CUT, "@"]);
        url = &url[at + 1..];
    } else if is_cut_short {
        // The error itself was shortened in the middle of a password.
        text.push_str(CUT);
        return;
    }

    // The last `@` may have been in the query.
    let (host, rest) = url.split_at(url.find(['/', '?', '#', '&', ';', '\\']).unwrap_or(url.len()));
    text.push_str(host);
    if rest.len() > 1 {
        text.extend([&rest[..1], CUT]);
    } else {
        text.push_str(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn each_url_keeps_only_its_scheme_host_and_port() {
        for (error, logged) in [
            (
                "error sending request for url (https://api.test/v1?token=s3(r)t&a=1): refused",
                "error sending request for url (https://api.test/…): refused",
            ),
            (
                r#"url: "postgres://ann:p@ss@db:5432/shop", then https://t0ken@git.test#access=1."#,
                r#"url: "postgres://…@db:5432/…", then https://…@git.test#…."#,
            ),
            (
                "https://chat.test/bot12:s3cret/send failed",
                "https://chat.test/… failed",
            ),
            ("is https://a.test/users/@ann up?", "is https://a.test/… up?"),
            ("is https://a.test/ up?", "is https://a.test/ up?"),
            ("amqp://ann:a/b@mq/x?mail=a@b.c&token=s3cret", "amqp://…@b.c&…"),
            ("amqp://ann:s3/c#r?t@mq/shop?a=1", "amqp://…@mq/…"),
            ("cannot connect to amqp://ann:s3cr", "cannot connect to amqp://…"),
            ("sqlserver://db;password=s3cret", "sqlserver://db;…"),
            (
                "http://[::1]:80/@ann http://[::1]/@ann",
                "http://[::1]:80/… http://[::1]/…",
            ),
            ("why? a=b ://", "why? a=b ://"),
        ] {
            assert_eq!(redact(error, &[]), logged);
        }
    }

    #[test]
    fn our_own_advice_and_a_messages_id_stay_whole() {
        let id = "https://shop.test/orders 7";
        for error in [
            "write it as `amqp://USER:PASSWORD@HOST:5672/%2f` or `redis+sentinel://HOST:PORT,HOST:PORT/NAME`",
            "move it as https://docs.rs/idem-sqlx/latest/idem/sqs/index.html#moving-to-a-fifo-queue says",
            "run `idem forget` for the message `https://shop.test/orders 7`",
        ] {
            assert_eq!(redact(error, &[id]), error);
        }
        assert_eq!(redact("https://shop.test/orders?token=1", &[id]), "https://shop.test/…");
    }

    #[test]
    fn a_long_text_is_shortened_after_its_secrets_are_cut() {
        let error = format!(
            "{} amqp://ann:{}@broker/{}",
            "é".repeat(490),
            "s".repeat(50),
            "x".repeat(50)
        );
        let logged = redact(&error, &[]);
        assert!(logged.len() <= 1000 && logged.contains("amqp://…@broker"), "{logged}");
    }
}
