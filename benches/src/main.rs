//! Measures idem against the same work by hand. See `README.md`.

mod coalescing;
mod cpu;
mod database;
mod deliver;
#[cfg(feature = "service")]
mod draining;
mod effects;
#[cfg(feature = "features")]
mod features;
#[cfg(feature = "service")]
mod inbox;
mod link;
mod measure;
#[cfg(feature = "observe")]
mod observing;
#[cfg(feature = "service")]
mod rates;
#[cfg(feature = "relay")]
mod relay;
mod report;
#[cfg(feature = "service")]
mod service;
mod settings;
mod statements;
mod suites;
mod task;
mod way;

use anyhow::{Result, bail};

use crate::database::Kind;

const SUITES: &[&str] = &[
    "pair",
    #[cfg(feature = "features")]
    "features",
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
    #[cfg(feature = "service")]
    "service",
    #[cfg(feature = "service")]
    "inbox",
    #[cfg(feature = "service")]
    "rates",
    "pruning",
    "growth",
];

/// The words that select parts of a suite, if they follow its name.
fn parts(suite: &str) -> Vec<&'static str> {
    let mut parts: Vec<&str> = match suite {
        #[cfg(feature = "service")]
        "service" => service::words().collect(),
        #[cfg(feature = "service")]
        "inbox" => inbox::words().collect(),
        #[cfg(feature = "features")]
        "features" => features::words().collect(),
        _ => Vec::new(),
    };
    parts.sort_unstable();
    parts.dedup();
    parts
}

#[tokio::main]
async fn main() -> Result<()> {
    #[cfg(feature = "service")]
    if let Ok(url) = std::env::var(rates::SENDER_URL) {
        return rates::run_sender(&url).await;
    }

    let mut suites: Vec<(&str, Vec<String>)> = Vec::new();
    let mut kinds = Vec::new();
    for word in std::env::args().skip(1) {
        let parts = suites.last().map_or_default(|(suite, _)| parts(suite));
        if parts.contains(&word.as_str())
            && let Some((_, chosen)) = suites.last_mut()
        {
            chosen.push(word);
        } else if let Some(kind) = Kind::ALL.into_iter().find(|kind| kind.name() == word) {
            kinds.push(kind);
        } else if let Some(suite) = SUITES.iter().copied().find(|suite| *suite == word) {
            suites.push((suite, Vec::new()));
        } else if !parts.is_empty() {
            bail!(
                "`{word}` is not a suite, a database, or a part of the suite before it ({})",
                parts.join(", ")
            );
        } else {
            bail!(
                "`{word}` is neither a suite ({}) nor a database (postgres, mysql, sqlite)",
                SUITES.join(", ")
            );
        }
    }
    if suites.is_empty() {
        suites.extend(SUITES.iter().map(|suite| (*suite, Vec::new())));
    }
    if kinds.is_empty() {
        kinds.extend(Kind::ALL);
    }
    for (suite, chosen) in suites {
        for &kind in &kinds {
            suites::run(suite, kind, &chosen).await?;
        }
    }
    Ok(())
}
