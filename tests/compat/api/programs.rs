//! The last release's examples, and the programs that its README and its guide quote.

use std::process::Command;

use idem_tests::examples::succeeded;

use crate::snapshot::{last_release, root};

#[test]
fn p17_the_programs_in_the_last_releases_docs_compile_unchanged() {
    let mut python = Command::new("python3");
    // Without `-B`, Python would leave its caches in the checkout.
    python
        .arg("-B")
        .arg(root().join("tests/compat/api/released_programs.py"));
    let output = python.arg(last_release()).env("CARGO", env!("CARGO")).output();
    let output = output.expect("python3, 3.11 or later");
    let compiled: Vec<&str> = succeeded(&output).lines().collect();
    assert!(
        compiled.contains(&"quickstart") && compiled.contains(&"guide"),
        "{compiled:?}"
    );
}
