//! The libraries' public items, and the examples that use them. The scripts in `library` do the work.

use std::process::Command;

use idem_tests::examples::succeeded;

use crate::releases::{record, releases, root};

fn check(arguments: &[&str]) -> String {
    let mut python = Command::new("python3");
    // Without `-B`, Python would leave its caches in the checkout.
    python.arg("-B").arg(root().join("tests/api/library/check.py"));
    let output = python.args(arguments).env("CARGO", env!("CARGO")).output();
    succeeded(&output.expect("python3, 3.11 or later")).to_owned()
}

#[test]
fn p17_the_libraries_have_every_released_item() {
    record("library.txt", || check(&["list"]).lines().map(str::to_owned).collect());
    let compared = check(&["compare"]);
    for release in releases() {
        assert!(compared.contains(&release), "{release} has no listing: {compared}");
    }
}

/// Users can then name these types in the right version, without a dependency of their own.
#[test]
fn the_broker_crates_re_export_the_clients_whose_types_they_expose() {
    let listing = check(&["list"]);
    let mut exposed = 0;
    for ours in ["idem_consume", "idem_outbox"] {
        for client in ["async_nats", "aws_sdk_sqs", "lapin", "rdkafka", "redis"] {
            let words = |line: &str| line.replace(['(', '&', '<'], " ");
            let has = |line: &str, name: &str| words(line).contains(&format!(" {name}::"));
            if listing.lines().any(|line| has(line, ours) && has(line, client)) {
                exposed += 1;
                let re_export = format!("use {ours}::{client} = {client}");
                assert!(listing.lines().any(|line| line == re_export), "{re_export}");
            }
        }
    }
    assert!(exposed >= 4, "{exposed}");
}

#[test]
fn p17_the_released_examples_compile() {
    for release in releases() {
        let compiled = check(&["examples", &release]);
        assert!(compiled.lines().any(|name| name == "quickstart"), "{compiled}");
    }
}
