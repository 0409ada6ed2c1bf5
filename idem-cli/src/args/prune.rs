//! The options of `idem prune`, including the retention periods that `idem doctor` takes too.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use idem::retention::{Retain, Windows};

use super::time;
use crate::failure::Failure;

#[derive(Debug, Clone, Args)]
pub(crate) struct PruneArgs {
    /// Count the claims and dead letters that would be removed, and change nothing
    #[arg(long)]
    pub(crate) dry_run: bool,

    /// First append the claims to this file, one JSON object per line; compressed if the name ends in .gz
    #[arg(long, value_name = "FILE.jsonl[.gz]", conflicts_with = "archive_table")]
    pub(crate) archive: Option<PathBuf>,

    /// Move the claims to the table `processed_messages_archive`
    #[arg(long)]
    pub(crate) archive_table: bool,

    /// How many rows to remove per transaction [default: 5000 on PostgreSQL, 1000 elsewhere]
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) chunk: Option<u32>,

    /// How long to pause between two transactions [default: 10ms]
    #[arg(long, value_name = "TIME", value_parser = time::duration)]
    pub(crate) pause: Option<Duration>,

    /// How long the history of operators' actions is kept [default: 90d]
    #[arg(long, value_name = "WINDOW")]
    pub(crate) history_window: Option<Retain>,

    #[command(flatten)]
    pub(crate) windows: WindowArgs,
}

/// How long claims are kept, and how long the broker may redeliver.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Windows")]
pub(crate) struct WindowArgs {
    /// How long claims are kept: 7d, 36h or forever
    ///
    /// Applies to consumers without their own --window, unless their handler has recorded a longer one. `idem prune` skips a
    /// consumer that neither a service nor `idem::declare` has recorded, and exits with 1. Counts from when the message was
    /// processed, by the database's clock.
    #[arg(long, value_name = "WINDOW")]
    pub(crate) retain: Option<Retain>,

    /// How long one consumer's claims are kept, as in billing=30d (may be repeated)
    #[arg(long, value_name = "CONSUMER=WINDOW", value_parser = consumer_window)]
    pub(crate) window: Vec<(String, Retain)>,

    /// How long one consumer's business keys are kept, as in billing=365d (may be repeated)
    ///
    /// By default they are kept forever, because two messages that ask for the same action may arrive months apart.
    #[arg(long, value_name = "CONSUMER=WINDOW", value_parser = consumer_window)]
    pub(crate) business_window: Vec<(String, Retain)>,

    /// How long one consumer's dead letters are kept, as in billing=30d (may be repeated)
    ///
    /// Counts from a dead letter's last failure. The dead letter is then dropped unless it is marked for replay, so its
    /// message never takes effect. By default dead letters are kept forever. Needs no --redelivery.
    #[arg(long, value_name = "CONSUMER=WINDOW", value_parser = letter_window)]
    pub(crate) letter_window: Vec<(String, Retain)>,

    /// How long the broker may redeliver, as in 4d, or billing=12h for one consumer (may be repeated)
    ///
    /// Required for every window other than `forever`. A message that is redelivered after its claim was removed runs a
    /// second time, so a window must be longer than this time. Include everything: the broker's retention, retries,
    /// dead letters that are sent again, restored backups.
    #[arg(long, value_name = "[CONSUMER=]TIME", value_parser = redelivery)]
    pub(crate) redelivery: Vec<(Option<String>, Duration)>,
}

impl WindowArgs {
    /// Whether no option says how long to keep claims, the rows that mark messages as processed. The options for dead
    /// letters do not count.
    pub(crate) fn is_empty(&self) -> bool {
        self.retain.is_none() && self.window.is_empty() && self.business_window.is_empty()
    }

    /// Whether `--retain` lets claims expire.
    pub(crate) fn has_default(&self) -> bool {
        matches!(self.retain, Some(Retain::For(_)))
    }

    /// Builds the retention periods from the options. Fails unless each is longer than the time for which the broker
    /// may redeliver.
    pub(crate) fn windows(&self) -> Result<Windows, Failure> {
        self.every_window_has_its_redelivery()?;
        let mut windows = Windows::new();
        if let Some(retain) = self.retain {
            windows = windows.default_window(retain);
        }
        for (consumer, retain) in &self.window {
            windows = windows.window(consumer, *retain);
        }
        for (consumer, retain) in &self.business_window {
            windows = windows.business_window(consumer, *retain);
        }
        for (consumer, retain) in &self.letter_window {
            windows = windows.letter_window(consumer, *retain);
        }
        for (consumer, redelivery) in &self.redelivery {
            windows = match consumer {
                Some(consumer) => windows.redelivery(consumer, *redelivery),
                None => windows.default_redelivery(*redelivery),
            };
        }

        windows.check().map_err(|invalid| Failure::usage(invalid.to_string()))?;
        Ok(windows)
    }

    /// The consumers that the options for claims name.
    pub(crate) fn consumers(&self) -> impl Iterator<Item = &str> {
        let windows = self.window.iter().chain(&self.business_window);
        let redelivery = self.redelivery.iter().filter_map(|(name, _)| name.as_deref());
        windows.map(|(name, _)| name.as_str()).chain(redelivery)
    }

    /// Whether this consumer's only option is a `--window` that equals `--retain`. A typo in its name is then harmless.
    pub(crate) fn only_repeats_default(&self, consumer: &str) -> bool {
        let options = self.consumers().filter(|name| *name == consumer).count();
        let is_default = |(name, retain): &(String, Retain)| name == consumer && Some(*retain) == self.retain;
        options == 1 && self.window.iter().any(is_default)
    }

    /// Fails if claims have a finite retention period, but no `--redelivery` applies to them. Without it, we cannot
    /// check that they are kept long enough.
    fn every_window_has_its_redelivery(&self) -> Result<(), Failure> {
        // A `--redelivery` without a consumer's name is the default, and applies to all consumers.
        let has_default = self.redelivery.iter().any(|(name, _)| name.is_none());
        let is_covered = |consumer: &str| {
            has_default
                || self
                    .redelivery
                    .iter()
                    .any(|(name, _)| name.as_deref() == Some(consumer))
        };

        // List each retention period with the option's text for the error message, and its consumer if it names one.
        let default = self.retain.map(|retain| ("--retain ".to_owned(), None, retain));
        let named = |option: &'static str, list: &[(String, Retain)]| {
            list.iter()
                .map(|(name, retain)| (format!("--{option} {name}="), Some(name.clone()), *retain))
                .collect::<Vec<_>>()
        };

        let all = default
            .into_iter()
            .chain(named("window", &self.window))
            .chain(named("business-window", &self.business_window));
        for (option, consumer, retain) in all {
            let is_covered = consumer.as_deref().map_or(has_default, is_covered);
            if retain != Retain::Forever && !is_covered {
                return Err(Failure::usage(format!(
                    "{option}{retain}: the broker's redelivery window is not set, so claims may not be kept long \
                     enough; a message that is redelivered after its claim was removed runs a second time"
                ))
                .remedy(
                    "add `--redelivery 4d`, with the longest time after which a message may still be redelivered",
                ));
            }
        }
        Ok(())
    }
}

/// Parses `billing=30d`. Names may contain `=`, windows cannot.
fn consumer_window(text: &str) -> Result<(String, Retain), String> {
    match text.rsplit_once('=') {
        Some((consumer, window)) if !consumer.is_empty() => {
            let window = window
                .parse()
                .map_err(|fault: idem::retention::InvalidRetain| fault.to_string())?;
            Ok((consumer.to_owned(), window))
        }
        _ => Err(
            "write a consumer's window as `CONSUMER=WINDOW`, as in `billing=30d`; `--retain` sets it for all others"
                .to_owned(),
        ),
    }
}

/// Like [`consumer_window`], but its error does not suggest `--retain`, which does not apply to dead letters.
fn letter_window(text: &str) -> Result<(String, Retain), String> {
    match text.rfind('=') {
        Some(1..) => consumer_window(text),
        _ => Err("write `CONSUMER=WINDOW`, as in `billing=30d`; dead letters have no default window".to_owned()),
    }
}

fn redelivery(text: &str) -> Result<(Option<String>, Duration), String> {
    match text.rsplit_once('=') {
        Some((consumer, time)) if !consumer.is_empty() => Ok((Some(consumer.to_owned()), time::duration(time)?)),
        _ => Ok((None, time::duration(text)?)),
    }
}
