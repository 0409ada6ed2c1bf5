//! The libraries' public items, and the examples that use them. The scripts in `library` do the work.

use std::collections::BTreeSet;
use std::process::{Command, Output};
use std::sync::LazyLock;

use idem_tests::examples::succeeded;
use idem_tests::release::to_record;

use crate::releases::{releases, root};

/// Today's libraries. One run of the script gives both fields, because rustdoc takes a minute.
struct Today {
    /// What they promise.
    listing: String,
    /// How they compare with the releases.
    comparison: Output,
}

static TODAY: LazyLock<Today> = LazyLock::new(|| {
    let file = tempfile::NamedTempFile::new().unwrap();
    let comparison = check(&["compare", file.path().to_str().unwrap()]);
    let listing = std::fs::read_to_string(file).unwrap();
    assert!(!listing.is_empty(), "{comparison:?}");
    Today { listing, comparison }
});

fn check(arguments: &[&str]) -> Output {
    let mut python = Command::new("python3");
    // Without `-B`, Python would leave its caches in the checkout.
    python.arg("-B").arg(root().join("tests/compat/api/library/check.py"));
    let output = python.args(arguments).env("CARGO", env!("CARGO")).output();
    output.expect("python3, 3.11 or later")
}

/// Adds today's lines to `library.txt`, which has those of all releases, if `IDEM_RECORD` names a release.
fn record() {
    let Some(commit) = to_record() else {
        return;
    };
    let file = root().join("tests/compat/api/library.txt");
    let earlier = std::fs::read_to_string(&file).unwrap();
    let heading = format!("# release {commit}");
    let mut lines: BTreeSet<&str> = earlier.lines().chain(TODAY.listing.lines()).collect();
    assert!(lines.insert(&heading), "{commit} is already recorded");
    std::fs::write(file, Vec::from_iter(lines).join("\n") + "\n").unwrap();
}

#[test]
fn p17_the_crates_still_export_every_public_item_of_earlier_releases() {
    record();
    let compared = succeeded(&TODAY.comparison);
    // A release that is being recorded was not in the listing yet during the comparison.
    let is_recording = std::env::var_os("IDEM_RECORD").is_some();
    for release in releases() {
        assert!(
            is_recording || compared.contains(&release),
            "{release} has no listing: {compared}"
        );
    }
}

/// `src/lib.rs` names the runtime's items one by one. An item that it lacks would be hidden in the documentation.
#[test]
fn the_facade_crate_documents_every_public_item_of_the_runtime_crate() {
    let is_reference = |line: &&str| line.starts_with("use ") || line.starts_with("mod ");
    let items = TODAY.listing.lines().filter(|line| !is_reference(line));
    let lacking: Vec<&str> = items.filter(|line| line.contains("idem_runtime::")).collect();
    assert!(
        lacking.is_empty() && TODAY.listing.contains("\nstruct idem::Tx<"),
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
            if TODAY.listing.lines().any(|line| has(line, ours) && has(line, client)) {
                exposed += 1;
                // Both crates have a module `redis` of their own.
                let name = if client == "redis" { "redis_client" } else { client };
                let re_export = format!("use {ours}::{name} = {client}");
                assert!(TODAY.listing.lines().any(|line| line == re_export), "{re_export}");
            }
        }
    }
    assert!(exposed >= 4, "{exposed}");
}

#[test]
fn p17_the_examples_of_earlier_releases_still_compile() {
    let releases = releases();
    let mut arguments = vec!["examples"];
    arguments.extend(releases.iter().map(String::as_str));
    let output = check(&arguments);
    let compiled = succeeded(&output);
    for release in releases {
        assert!(compiled.contains(&format!("{release} quickstart\n")), "{compiled}");
    }
}
