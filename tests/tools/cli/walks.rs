//! Walks the errors of `migrate`, `prune`, `days`, `dead`, `effects` and `outbox`: provokes each, follows its remedy, and
//! sees the command succeed on a healthy database. An error in the source without a walk fails the test.

mod archives;
mod arguments;
mod connections;
mod declarations;
mod effects;
mod inbox;
mod letters;
mod operator;
mod outbox;
mod replicas;
mod server;
mod tables;

use idem_tests::sites::{Site, assert_none_left, sites};

use crate::db::Db;
use operator::Operator;

const PRUNE: &str = "prune --window billing=7d --redelivery 4d";

/// The files in `commands` whose failures those commands never return.
const OTHER_COMMANDS: [&str; 6] = ["claim", "completions", "console", "forget", "man", "schema"];

/// Errors that are not walked, by file and a part of their code. None of them has a remedy.
const NOT_WALKED: [(&str, &str); 6] = [
    ("src/main.rs", "cannot start the async runtime"),
    // The documents consist of strings and numbers.
    ("src/report.rs", "cannot be written as JSON"),
    // These need a server's clock, or a hand-made partition, from before 1970.
    ("partitions/gaps.rs", "clock is out of range"),
    ("partitions/table.rs", "a day out of range"),
    // This one only tells `migrate` to upgrade the table.
    ("sqlite/schema.rs", "RowNotFound"),
    // The command line has its own words for this one, and those are walked.
    ("src/features/pruning.rs", "because the archive cannot be written"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn every_error_message_suggests_a_remedy_that_works() {
    let mut operator = Operator::new();
    for db in [Db::postgres().await, Db::mysql().await, Db::sqlite().await] {
        arguments::days(operator.on(&db.url), &db);
        db.sql("DROP TABLE processed_messages").await;
        arguments::prune(&mut operator, &db).await;
        tables::walk(&mut operator, &db).await;
    }
    letters::walk(&mut operator).await;
    effects::walk(&mut operator).await;
    outbox::walk(&mut operator).await;
    inbox::walk(&mut operator).await;
    replicas::walk(&mut operator).await;
    declarations::walk(&mut operator).await;
    archives::walk(&mut operator).await;
    connections::urls(&mut operator).await;
    connections::addresses(&mut operator).await;
    connections::files(&mut operator);
    server::walk(&mut operator).await;

    let walked = operator.walked();
    let mut left = failures();
    left.retain(|site| !walked.contains(&format!("[{}:{}:", site.file, site.line)));
    let is_walked = |site: &Site| wording(site).is_some_and(|wording| walked.contains(wording));
    left.extend(library_errors().into_iter().filter(|site| !is_walked(site)));
    for (file, code) in NOT_WALKED {
        let at = left
            .iter()
            .position(|site| site.file.ends_with(file) && site.code.contains(code));
        left.remove(at.unwrap_or_else(|| panic!("{file}: {code:?} is walked, or is gone")));
    }
    assert_none_left(&left);
}

/// The command line's own errors, which print their place under `IDEM_DEBUG`.
fn failures() -> Vec<Site> {
    let others = OTHER_COMMANDS.map(|name| format!("idem-cli/src/commands/{name}.rs"));
    let mut failures = sites("idem-cli/src", |line| line.contains("Failure::"));
    failures.retain(|site| !others.contains(&site.file));
    assert!(!failures.is_empty());
    failures
}

/// The errors that migrating and pruning word themselves. Their findings are covered by `findings::assert_all`.
fn library_errors() -> Vec<Site> {
    let mut errors = sites("idem-runtime/src", |line| {
        let makers = ["io::Error::", "sqlx::Error::", "#[error("];
        makers.iter().any(|maker| line.contains(maker)) && !line.contains("transparent")
    });
    let modules = [
        "/schema",
        "/retention",
        "/registry",
        "/archive",
        "/prune",
        "/pruning",
        "/partitions",
    ];
    errors.retain(|site| modules.iter().any(|module| site.file.contains(module)));
    assert!(!errors.is_empty());
    errors
}

/// The longest stretch of plain text in the first string of a site.
fn wording(site: &Site) -> Option<&str> {
    let string = site.code.split('"').nth(1)?;
    string.split(['{', '}', '\\']).max_by_key(|part| part.len())
}
