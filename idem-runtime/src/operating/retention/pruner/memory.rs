//! Remembers how far earlier runs of a pruner searched, so that the next run resumes there. Claims with a `version`,
//! and most claims of business keys, are never removed, so every run would otherwise read them again.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backend::prune::ConsumerClaims;

/// How long the resume points are used. The whole table is then searched again, because someone may have restored old
/// claims.
const LASTS: Duration = Duration::from_hours(24);

#[derive(Default)]
pub(crate) struct ResumePoints(Mutex<Option<SearchEnds>>);

/// Where the earlier runs ended, and since when these positions have been collected.
struct SearchEnds {
    since: Instant,
    /// The end of each search, by consumer and by whether the claims are business keys.
    by_consumer: HashMap<(String, bool), SearchEnd>,
}

struct SearchEnd {
    /// The consumer's oldest claim when the run began. If a later run finds the same oldest claim, that claim is one
    /// that stays, and `time` is still valid. Otherwise the search starts from the beginning.
    oldest: String,
    /// No claim from before this time is left to remove.
    time: String,
}

impl ResumePoints {
    /// Makes the search of each portion (one consumer's claims of one kind) begin where the previous run's search
    /// ended.
    pub(crate) fn resume<'a>(&self, portions: impl Iterator<Item = &'a mut ConsumerClaims>) {
        let mut ends = self.0.lock();
        ends.take_if(|ends| ends.since.elapsed() > LASTS);
        let Some(ends) = ends.as_ref() else { return };
        for portion in portions {
            let end = ends
                .by_consumer
                .get(&(portion.consumer.clone(), portion.are_business_keys));
            let end = end.filter(|end| end.oldest == portion.oldest);
            portion.after = end.map(|end| (end.time.clone(), Vec::new()));
        }
    }

    /// Records that all expired claims in this portion (one consumer's claims of one kind) have been removed, so that
    /// the next run can start after them.
    pub(crate) fn record(&self, portion: &ConsumerClaims) {
        let mut ends = self.0.lock();
        let ends = ends.get_or_insert_with(|| SearchEnds {
            since: Instant::now(),
            by_consumer: HashMap::new(),
        });
        let end = SearchEnd {
            oldest: portion.oldest.clone(),
            time: portion.cutoff.clone(),
        };
        ends.by_consumer
            .insert((portion.consumer.clone(), portion.are_business_keys), end);
    }
}
