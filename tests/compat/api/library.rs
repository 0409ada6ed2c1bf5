//! The libraries' public items, and the examples that use them. The scripts in `library` do the work.

use std::process::Command;
use std::sync::LazyLock;

use idem_tests::examples::succeeded;

use crate::releases::{record, releases, root};

/// What today's libraries promise.
static LISTING: LazyLock<String> = LazyLock::new(|| check(&["list"]));

fn check(arguments: &[&str]) -> String {
    let mut python = Command::new("python3");
    // Without `-B`, Python would leave its caches in the checkout.
    python.arg("-B").arg(root().join("tests/compat/api/library/check.py"));
    let output = python.args(arguments).env("CARGO", env!("CARGO")).output();
    succeeded(&output.expect("python3, 3.11 or later")).to_owned()
}

#[test]
fn p17_the_crates_still_export_every_public_item_of_earlier_releases() {
    record("library.txt", || LISTING.lines().map(str::to_owned).collect());
    let compared = check(&["compare"]);
    for release in releases() {
        assert!(compared.contains(&release), "{release} has no listing: {compared}");
    }
}

/// `src/lib.rs` names the runtime's items one by one. An item that it lacks would be hidden in the documentation.
#[test]
fn the_facade_crate_documents_every_public_item_of_the_runtime_crate() {
    let is_reference = |line: &&str| line.starts_with("use ") || line.starts_with("mod ");
    let items = LISTING.lines().filter(|line| !is_reference(line));
    let lacking: Vec<&str> = items.filter(|line| line.contains("idem_runtime::")).collect();
    assert!(
        lacking.is_empty() && LISTING.contains("\nstruct idem::Tx<"),
        "{lacking:#?}"
    );
}

/// Users can then name these types in the right version, without a dependency of their own.
#[test]
fn the_broker_crates_re_export_the_clients_whose_types_they_expose() {
    let mut exposed = 0;
    for ours in ["idem_consume", "idem_outbox"] {
        for client in ["async_nats", "aws_sdk_sqs", "lapin", "rdkafka", "redis"] {
            let words = |line: &str| line.replace(['(', '&', '<'], " ");
            let has = |line: &str, name: &str| words(line).contains(&format!(" {name}::"));
            if LISTING.lines().any(|line| has(line, ours) && has(line, client)) {
                exposed += 1;
                // Both crates have a module `redis` of their own.
                let name = if client == "redis" { "redis_client" } else { client };
                let re_export = format!("use {ours}::{name} = {client}");
                assert!(LISTING.lines().any(|line| line == re_export), "{re_export}");
            }
        }
    }
    assert!(exposed >= 4, "{exposed}");
}

#[test]
fn p17_the_examples_of_earlier_releases_still_compile() {
    for release in releases() {
        let compiled = check(&["examples", &release]);
        assert!(compiled.lines().any(|name| name == "quickstart"), "{compiled}");
    }
}
