//! Turns a Markdown file of the repository into rustdoc's text, so that the guide is also part of the API's pages.
//!
//! The files link to each other by relative paths, which lead nowhere in rustdoc. Only `cargo doc` runs this code.

use std::fmt::Write as _;
use std::path::Path;
use std::{fs, io};

use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

const EXAMPLES: &str = "https://docs.rs/crate/idem-examples/latest/source";
const LIBRARY: &str = "https://docs.rs/crate/idem-sqlx/latest/source";

/// Reads `README`, or the chapter of that name, from the package at `root`.
pub(crate) fn read(root: &Path, name: &str) -> io::Result<String> {
    let folder = if name == "README" { "" } else { "guide/src" };
    let text = fs::read_to_string(root.join(folder).join(format!("{name}.md")))?;
    convert(&text, folder, &|file| fs::read(root.join(file)))
}

type ReadFile<'r> = &'r dyn Fn(&str) -> io::Result<Vec<u8>>;

/// Converts Markdown for rustdoc: drops the title, raises the other headings by one level, and rewrites the links.
/// `folder` is the file's folder in the repository.
fn convert(text: &str, folder: &str, read_file: ReadFile<'_>) -> io::Result<String> {
    let mut page = String::new();
    let mut is_code = false;
    // Skip the first line, which is the title, because rustdoc gives the page its own.
    for line in text.lines().skip(1) {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
            // Remove `,ignore`, for which rustdoc would mark the block as untested. The test suite `guide` compiles
            // these blocks.
            page += line.trim_end_matches(",ignore");
        } else if is_code {
            page += line;
        } else {
            let raised = line.strip_prefix('#').filter(|rest| rest.starts_with('#'));
            push_prose(&mut page, raised.unwrap_or(line), folder, read_file)?;
        }
        page.push('\n');
    }
    Ok(page)
}

/// Appends a line of prose to `page`, and rewrites its links. A link to a file that is not published becomes plain
/// text.
fn push_prose(page: &mut String, mut line: &str, folder: &str, read_file: ReadFile<'_>) -> io::Result<()> {
    while let Some((before, rest)) = line.split_once("](")
        && let Some((link, after)) = rest.split_once(')')
    {
        *page += before;
        if let Some(address) = address(link, folder, read_file)? {
            let _ = write!(page, "]({address})");
        } else if let Some(bracket) = page.rfind('[') {
            page.remove(bracket);
        }
        line = after;
    }
    *page += line;
    Ok(())
}

/// Returns a link's target in the API docs, or `None` for a file that is in no published package, such as a test.
///
/// `link` is the target as written in a Markdown file, and `folder` is that file's folder in the repository.
fn address(link: &str, folder: &str, read_file: ReadFile<'_>) -> io::Result<Option<String>> {
    // An anchor on the same page and an absolute URL need no change.
    if link.starts_with('#') || link.contains(':') {
        return Ok(Some(link.to_owned()));
    }

    // Resolve the relative path to one that starts at the repository's root.
    let (path, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));
    let mut parts = Vec::new();
    for part in folder.split('/').chain(path.split('/')) {
        match part {
            ".." => drop(parts.pop()),
            "" | "." => {}
            _ => parts.push(part),
        }
    }
    let file = parts.join("/");

    // Embed an image, link to the module that shows a page of the guide, or link to the published copy of a file.
    Ok(match parts[..] {
        ["guide", "src", "images", name] => Some(data_url(name, &read_file(&file)?)),
        ["guide", "src", name] => Some(format!("mod@crate::chapters::{}{anchor}", name.trim_end_matches(".md"))),
        ["README.md"] => Some(format!("mod@crate{anchor}")),
        ["src", name] => Some(format!("mod@crate::{}{anchor}", name.trim_end_matches(".md"))),
        ["examples", ..] => Some(format!("{EXAMPLES}/{}", parts[1..].join("/"))),
        ["guide", "programs", ..] | ["monitoring", ..] | ["CHANGELOG.md"] => Some(format!("{LIBRARY}/{file}")),
        ["tests" | "benches", ..] | ["CONTRIBUTING.md"] => None,
        _ => Some(format!("crate::{}{anchor}", item(&file)?)),
    })
}

/// Returns the path of the item that a source file documents. `optional` has the items that need a feature.
fn item(file: &str) -> io::Result<&'static str> {
    Ok(match file {
        "idem-axum/src/handler.rs" => "optional::endpoint",
        "idem-console/src/access.rs" => "optional::Access",
        "idem-consume/src/brokers/custom.rs" => "optional::custom",
        "idem-consume/src/brokers/kafka.rs" => "optional::kafka",
        "idem-consume/src/brokers/nats.rs" => "optional::nats",
        "idem-consume/src/brokers/rabbitmq.rs" => "optional::rabbitmq",
        "idem-consume/src/brokers/redis.rs" => "optional::redis",
        "idem-consume/src/brokers/sqs.rs" => "optional::sqs",
        "idem-consume/src/inbox.rs" => "optional::Inbox",
        "idem-consume/src/service/router.rs" => "optional::Router",
        "idem-macros/src/lib.rs" => "effect",
        "idem-macros/statements.md" => "idempotent",
        "idem-runtime/src/features/archive.rs" => "retention::Archive",
        "idem-runtime/src/features/coalescing.rs" => "coalescing",
        "idem-runtime/src/features/declarations.rs" => "optional::declarations",
        "idem-runtime/src/delivery/worker.rs" => "Worker",
        "idem-runtime/src/features/effects/table.rs" => "optional::Ledger",
        "idem-runtime/src/event/draft.rs" => "optional::Event",
        "idem-runtime/src/util/observe.rs" => "observe",
        "idem-runtime/src/operating/retention/pruner.rs" => "Pruner",
        _ => {
            return Err(io::Error::other(format!(
                "the link to `{file}` has no target in the API docs; give it one in `idem-macros/src/page.rs`"
            )));
        }
    })
}

/// Encodes an image as a `data:` URL. rustdoc does not copy images, so the page has to embed them.
fn data_url(name: &str, image: &[u8]) -> String {
    let extension = name.rsplit('.').next().unwrap_or_default();
    let data = percent_encode(image, NON_ALPHANUMERIC);
    format!("data:image/{},{data}", extension.replace("svg", "svg+xml"))
}

#[cfg(test)]
mod tests {
    use super::convert;

    #[test]
    fn a_link_to_an_unknown_source_file_is_an_error() {
        let chapter = "# Title\n[a](../../idem-runtime/src/moved.rs)";
        let converted = convert(chapter, "guide/src", &|_| Ok(Vec::new()));
        assert!(converted.is_err_and(|error| error.to_string().contains("`idem-runtime/src/moved.rs`")));
    }

    #[test]
    fn the_headings_and_links_of_a_chapter_are_rewritten_for_rustdoc() -> std::io::Result<()> {
        for (chapter, page) in [
            ("## Section", "# Section"),
            ("```rust,ignore\n## a[0](b)\n```", "```rust\n## a[0](b)\n```"),
            ("[a](#b), [c](https://d.org)", "[a](#b), [c](https://d.org)"),
            ("[a\nb](keys.md#c)", "[a\nb](mod@crate::chapters::keys#c)"),
            (
                "[a](../../examples/shop.rs)",
                "[a](https://docs.rs/crate/idem-examples/latest/source/shop.rs)",
            ),
            ("[a](../../src/clusters.md#b)", "[a](mod@crate::clusters#b)"),
            (
                "[a](../../idem-runtime/src/operating/retention/pruner.rs)",
                "[a](crate::Pruner)",
            ),
            ("See [the\ntests](../../tests/soak).", "See the\ntests."),
            ("![a](images/b.svg)", "![a](data:image/svg+xml,%3Csvg%3E)"),
        ] {
            let converted = convert(&format!("# Title\n{chapter}"), "guide/src", &|_| Ok(b"<svg>".into()))?;
            assert_eq!(converted.trim_end(), page);
        }
        Ok(())
    }
}
