//! The README and the guide can be read in the repository, and show only code that is compiled.

use std::fs;
use std::path::Path;

use crate::markdown::{Document, documents};
use crate::source::{assert_none, root, sources, tree};

fn chapters(root: &Path) -> Vec<Document> {
    let mut documents = documents(root);
    documents.retain(|document| document.file.starts_with("guide/src/") && document.file != "guide/src/SUMMARY.md");
    documents
}

fn readme_and_chapters(root: &Path) -> Vec<Document> {
    let readme = documents(root)
        .into_iter()
        .filter(|document| document.file == "README.md");
    readme.chain(chapters(root)).collect()
}

#[test]
fn every_guide_chapter_is_listed_in_the_contents_and_the_api_docs() {
    let read = |file: &str| fs::read_to_string(root().join(file)).unwrap();
    let summary = read("guide/src/SUMMARY.md");
    let index = read("guide/src/index.md");
    let library = read("src/lib.rs");
    for chapter in chapters(root()) {
        let name = chapter.path.file_stem().unwrap().to_str().unwrap();
        let link = format!("({name}.md)");
        let module = [format!("!({name})"), format!("  {name},")];
        assert!(summary.contains(&link), "{name} in SUMMARY.md");
        assert!(name == "index" || index.contains(&link), "{name} in index.md");
        assert!(
            module.iter().any(|mention| library.contains(mention)),
            "{name} in src/lib.rs"
        );
    }
}

fn dead_links(root: &Path) -> Vec<String> {
    let documents = documents(root);
    let mut dead = Vec::new();
    let leads_somewhere = |from: &Document, link: &str| {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let mut target = from.path.clone();
        if !path.is_empty() {
            target.set_file_name(path);
        }
        let Ok(target) = target.canonicalize() else {
            return false;
        };
        let mut found = documents
            .iter()
            .filter(|document| document.path.canonicalize().unwrap() == target);
        anchor.is_empty() || found.any(|document| document.anchors().iter().any(|own| own == anchor))
    };
    for document in &documents {
        for link in document.links() {
            if !link.contains("://") && !leads_somewhere(document, &link) {
                dead.push(format!("{}: {link}", document.file));
            }
        }
    }
    dead
}

#[test]
fn the_documentation_has_no_dead_links() {
    assert_none("a relative link leads to a file and a heading", &dead_links(root()));
}

#[test]
fn the_link_check_finds_dead_links() {
    for (text, is_dead) in [
        ("[a](../b.md), [a](../b.md#the-keep_type-word), [a](..)", false),
        ("# Own\n[a](#own), [a](https://example.org/c.md)", false),
        ("`[a](c.md)`\n```text\n[a](c.md)\n```", false),
        ("[a](b.md)", true),
        ("[`a`](../b.md#code)", true),
        ("[a](#other)", true),
        ("![a](c.svg)", true),
        ("[a](crate::keys)", true),
        ("[a]: c.md", true),
    ] {
        let other = "## The `keep_type` word?\n```sh\n# code\n```";
        let folder = tree(&[("docs/a.md", text), ("b.md", other)]);
        assert_eq!(dead_links(folder.path()).len(), usize::from(is_dead), "{text}");
    }
}

/// What only rustdoc can show, and links to pages that do not exist before a release.
fn unreadable(root: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for document in readme_and_chapters(root) {
        let rust = || {
            document
                .blocks
                .iter()
                .filter(|block| block.language.starts_with("rust"))
        };
        let is_hidden = |line: &str| line.split_whitespace().next() == Some("#");
        let has_link = |part: &str| document.links().iter().any(|link| link.contains(part));
        let faults = [
            ("no title", !document.prose.starts_with("# ")),
            ("pasted SVG", document.prose.contains("<svg")),
            ("a hidden line", rust().any(|block| block.code.lines().any(is_hidden))),
            ("a link to the API", has_link("docs.rs/idem") || has_link("/crate/idem")),
            (
                "a bare fence",
                document.blocks.iter().any(|block| block.language.is_empty()),
            ),
        ];
        let faults = faults.into_iter().filter(|(_, is_found)| *is_found);
        found.extend(faults.map(|(fault, _)| format!("{}: {fault}", document.file)));
    }
    found
}

#[test]
fn the_guide_is_plain_markdown_that_renders_without_rustdoc() {
    assert_none("the manual is plain Markdown", &unreadable(root()));
}

#[test]
fn the_markdown_check_finds_syntax_that_only_rustdoc_renders() {
    for (text, is_found) in [
        ("# A\n```rust\n#[test]\n```\n```sh\n# a comment\n```", false),
        ("A summary.", true),
        ("# A\n<div><svg></svg></div>", true),
        ("# A\n```rust,ignore\n  # use a;\n```", true),
        ("# A\n[a](https://docs.rs/idem-sqlx)", true),
        ("# A\n```\nfn a() {}\n```", true),
    ] {
        let folder = tree(&[("guide/src/a.md", text)]);
        assert_eq!(unreadable(folder.path()).len(), usize::from(is_found), "{text}");
    }
}

/// The Rust blocks whose lines, indentation aside, do not follow each other in an example or in a program of the guide.
fn misquotes(root: &Path) -> Vec<String> {
    let lines = |code: &str| format!("\n{}\n", code.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
    let programs = ["examples", "guide/programs"].map(|folder| sources(&root.join(folder)));
    let programs: Vec<String> = programs.iter().flatten().map(|source| lines(&source.text)).collect();
    let mut found = Vec::new();
    for document in readme_and_chapters(root) {
        for block in document
            .blocks
            .iter()
            .filter(|block| block.language.starts_with("rust"))
        {
            let quote = lines(&block.code);
            if !programs.iter().any(|program| program.contains(&quote)) {
                found.push(format!("{}:\n{}", document.file, block.code));
            }
        }
    }
    found
}

#[test]
fn every_rust_block_in_the_docs_is_quoted_from_a_compiled_program() {
    assert_none("a block quotes `examples` or `guide/programs`", &misquotes(root()));
}

#[test]
fn the_quote_check_finds_a_code_block_that_is_in_no_program() {
    for (code, is_found) in [
        ("a();\nb();", false),
        ("c();", false),
        ("b();\na();", true),
        ("();", true),
    ] {
        let folder = tree(&[
            ("examples/a.rs", "fn main() {\n    a();\n    b();\n}"),
            ("guide/programs/a.rs", "c();"),
            ("README.md", &format!("```rust,ignore\n{code}\n```")),
        ]);
        assert_eq!(misquotes(folder.path()).len(), usize::from(is_found), "{code}");
    }
}

/// Cargo ignores a file that no module names, and a quote of it would prove nothing.
#[test]
fn every_program_of_the_guide_is_compiled() {
    let programs = sources(&root().join("guide/programs"));
    for name in programs.iter().filter_map(|program| program.module.last()) {
        let declaration = format!("mod {name};");
        assert!(
            programs.iter().any(|source| source.text.contains(&declaration)),
            "{name}"
        );
    }
}
