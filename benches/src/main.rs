//! Measures idem against the same work by hand. See `README.md`.

mod coalescing;
mod cpu;
mod database;
mod deliver;
mod effects;
#[cfg(feature = "inbox")]
mod inbox;
mod link;
mod measure;
#[cfg(feature = "observe")]
mod observing;
#[cfg(feature = "relay")]
mod relay;
mod report;
mod settings;
mod statements;
mod suites;
mod task;
mod way;

use anyhow::{Result, bail};

use crate::database::Kind;

const SUITES: &[&str] = &[
    "pair",
    #[cfg(feature = "observe")]
    "observing",
    "coalesce",
    "single",
    "duplicates",
    "link",
    "batches",
    "tasks",
    "pools",
    "effects",
    "publishing",
    #[cfg(feature = "relay")]
    "relay",
    #[cfg(feature = "relay")]
    "backlog",
    #[cfg(feature = "inbox")]
    "inbox",
    "pruning",
    "growth",
];

#[tokio::main]
async fn main() -> Result<()> {
    let (mut suites, mut kinds) = (Vec::new(), Vec::new());
    for word in std::env::args().skip(1) {
        if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.name() == word) {
            kinds.push(kind);
        } else if let Some(suite) = SUITES.iter().copied().find(|suite| *suite == word) {
            suites.push(suite);
        } else {
            bail!(
                "`{word}` is neither a suite ({}) nor a database (postgres, mysql, sqlite)",
                SUITES.join(", ")
            );
        }
    }
    if suites.is_empty() {
        suites.extend_from_slice(SUITES);
    }
    if kinds.is_empty() {
        kinds.extend(Kind::ALL);
    }
    for suite in suites {
        for &kind in &kinds {
            suites::run(suite, kind).await?;
        }
    }
    Ok(())
}
