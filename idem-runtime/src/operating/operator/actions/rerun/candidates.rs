//! Finds the kept message that has made each claim, and the duplicates that share that claim.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::{Duration, SystemTime};

use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::{Finished, FinishedCall};
use crate::operating::operator::actions::rerun::plan::Rerun;
use crate::operating::operator::forms::spellings;
use crate::util::sort::sort_by_key;

/// A kept message that the handler has processed or skipped.
pub(super) struct Candidate {
    pub(super) message: Finished,
    /// The last call that processed it or, failing that, the one that skipped it. It has the keys and the last rerun of all.
    pub(super) call: FinishedCall,
    /// When the handler first finished with it.
    pub(super) first_at: SystemTime,
    /// When the handler skipped it, unless it had only given it up before.
    skipped_at: Option<SystemTime>,
}

/// The candidates that share a claim of the period.
pub(super) struct Claimants<'c> {
    /// The one that has made the claim.
    pub(super) maker: &'c Candidate,
    pub(super) others: Vec<&'c Candidate>,
}

impl Candidate {
    pub(super) fn new(mut message: Finished, handler: &str) -> Option<Self> {
        let mut calls = std::mem::take(&mut message.calls);
        calls.retain(|call| call.handler == handler);
        let last = |outcome| calls.iter().rfind(|call| call.outcome == outcome);
        let processed = last(CallOutcome::Processed);
        let skipped = last(CallOutcome::Skipped);
        // A late copy of a dead letter that an operator has corrected is no new payload.
        let is_given_up = processed.is_none() && last(CallOutcome::Dead).is_some();

        let mut call = processed.or(skipped)?.clone();
        let others = calls.iter().filter(|other| other.outcome != CallOutcome::Dead);
        call.keys = Vec::from_iter(others.flat_map(|other| other.keys.clone()).collect::<BTreeSet<_>>());
        call.rerun_at = calls.iter().filter_map(|other| other.rerun_at).max();
        Some(Self {
            first_at: calls.first()?.at,
            skipped_at: skipped.filter(|_| !is_given_up).map(|skipped| skipped.at),
            message,
            call,
        })
    }

    pub(super) fn is_processed(&self) -> bool {
        self.call.outcome == CallOutcome::Processed
    }

    /// The release that has made its claim, if that call was kept with one.
    pub(super) fn release(&self) -> Option<&str> {
        let is_last_run = self.is_processed() && self.call.rerun_at <= Some(self.call.at);
        self.call.release.as_deref().filter(|_| is_last_run)
    }

    pub(super) fn has_business_key(&self) -> bool {
        self.call.keys.iter().any(|key| key.starts_with('|'))
    }

    /// The keys under which other messages are duplicates of this one.
    pub(super) fn identities(&self) -> impl Iterator<Item = &String> {
        let has_business_key = self.has_business_key();
        self.call
            .keys
            .iter()
            .filter(move |key| key.starts_with('|') == has_business_key)
    }

    /// Whether it is known to be the message that has made its claim. One that was only skipped may be a duplicate of another
    /// message that was not kept, unless its key is its own id.
    pub(super) fn is_proven_maker(&self) -> bool {
        self.is_processed() || self.identities().all(|key| spellings(&self.message.id).contains(key))
    }

    /// Ranks the messages that share a key. The first is the one that has made the claim: it was processed, in the period or
    /// next to it. After a crash, that message may only have been kept as a duplicate, but earlier than the others.
    fn rank(&self, rerun: &Rerun) -> impl Ord + use<> {
        let at = self.call.rerun_at.unwrap_or(self.call.at);
        let distance = rerun
            .period
            .start
            .duration_since(at)
            .or(at.duration_since(rerun.period.end));
        (
            self.call.outcome,
            distance.unwrap_or(Duration::ZERO),
            self.is_processed().then_some(Reverse(at)),
            at,
            self.call.arrival,
        )
    }
}

impl<'c> Claimants<'c> {
    /// Groups the candidates by the claims of the period, whose keys `times` has.
    pub(super) fn of(candidates: &'c [Candidate], times: &HashMap<String, String>, rerun: &Rerun) -> Vec<Self> {
        let mut by_key: HashMap<&String, Vec<usize>> = HashMap::new();
        for (index, candidate) in candidates.iter().enumerate() {
            for key in candidate.identities().filter(|key| times.contains_key(*key)) {
                by_key.entry(key).or_default().push(index);
            }
        }
        let mut by_maker: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
        for mut indexes in by_key.into_values() {
            sort_by_key(&mut indexes, |index| candidates[*index].rank(rerun));
            if let Some((maker, others)) = indexes.split_first() {
                by_maker.entry(*maker).or_default().extend(others);
            }
        }
        let group = |(maker, others): (usize, BTreeSet<usize>)| Self {
            maker: &candidates[maker],
            others: others.into_iter().map(|index| &candidates[index]).collect(),
        };
        by_maker.into_iter().map(group).collect()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &'c Candidate> {
        [self.maker].into_iter().chain(self.others.iter().copied())
    }

    /// The messages that were skipped because of the maker's claim.
    pub(super) fn duplicates(&self) -> impl Iterator<Item = &'c Candidate> {
        let made_at = self.maker.call.at;
        let others = self.others.iter().copied();
        others.filter(move |other| {
            other
                .skipped_at
                .is_some_and(|at| !other.is_processed() || at >= made_at)
        })
    }
}
