//! Compares the provider's books with the messages that have an effect, and with their receipts.

use std::collections::BTreeMap;

use super::{Effects, Expected, Verdict};
use crate::calls::Watched;
use crate::message::Kind;
use crate::provider::Books;
use crate::tally::Counts;

impl Verdict {
    /// Returns the figures for the report.
    pub(crate) fn judge_charges(
        &mut self,
        expected: &Expected,
        effects: &Effects,
        books: &Books,
        watched: &Watched,
    ) -> Counts {
        let mut all_charges = by_message(books.charges.iter().copied().zip(0..));
        let mut all_receipts = by_message(effects.receipts.iter().copied());
        let all_deliveries = by_message(watched.deliveries.iter().copied().zip(0..));
        let mut figures = Counts::default();
        figures.add("keyed: requests with a key that was already charged", books.repeats);
        for (number, kind) in &expected.calls {
            let charges = all_charges.remove(number).unwrap_or_default();
            let receipts = all_receipts.remove(number).unwrap_or_default();
            let is_uncertain = watched.uncertain.contains(number);
            let why = watched.interrupted.get(number);
            if charges.len() > 1 || receipts.len() > 1 {
                self.doubled.push(format!(
                    "message {number} has the charges {charges:?} and the receipts {receipts:?}"
                ));
            } else if receipts.is_empty() && !is_uncertain {
                self.lost.push(format!("message {number} has no receipt"));
            } else if !receipts.is_empty() && receipts != charges {
                self.wrong
                    .push(format!("message {number} has a receipt for another charge"));
            }
            if is_uncertain && *kind == Kind::Pay {
                self.wrong
                    .push(format!("message {number} is uncertain despite its key"));
            } else if is_uncertain && why.is_none() {
                self.wrong
                    .push(format!("message {number} is uncertain, though nothing interrupted it"));
            }

            let provider = if *kind == Kind::Pay { "keyed" } else { "once" };
            let mut add = |name: &str, count: usize| figures.add(format!("{provider}: {name}"), count as u64);
            add("messages", 1);
            add("deliveries", all_deliveries.get(number).map_or(0, Vec::len));
            add("charges", charges.len());
            add("receipts", receipts.len());
            add("uncertain", is_uncertain.into());
            if is_uncertain && receipts.is_empty() {
                add("left uncertain, and charged", charges.len());
                add("left uncertain, and not charged", charges.is_empty().into());
            }
            if let Some(why) = why {
                add(&format!("interrupted ({why})"), 1);
                if is_uncertain {
                    add(&format!("uncertain ({why})"), 1);
                }
            }
        }
        for number in all_charges.keys().chain(all_receipts.keys()) {
            self.wrong
                .push(format!("message {number}, which has no effect, was charged"));
        }
        figures
    }
}

fn by_message(pairs: impl Iterator<Item = (i64, i64)>) -> BTreeMap<i64, Vec<i64>> {
    let mut groups: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (message, value) in pairs {
        groups.entry(message).or_default().push(value);
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Message 1 is keyed, and message 2 is not. The lines are those of one worker.
    fn findings(charges: &[i64], receipts: &[(i64, i64)], lines: &[&str]) -> String {
        let expected = Expected {
            calls: [(1, Kind::Pay), (2, Kind::Mail)].into(),
            ..Expected::default()
        };
        let effects = Effects {
            receipts: receipts.to_vec(),
            ..Effects::default()
        };
        let books = Books {
            charges: charges.to_vec(),
            repeats: 0,
        };
        let mut verdict = Verdict::default();
        let mut watched = Watched::default();
        for line in lines {
            watched.hear(0, line);
        }
        verdict.judge_charges(&expected, &effects, &books, &watched);
        [verdict.lost, verdict.doubled, verdict.wrong].concat().join("; ")
    }

    #[test]
    fn the_check_reports_a_charge_without_exactly_one_matching_receipt() {
        let both = [(1, 0), (2, 1)];
        assert_eq!(findings(&[1, 2], &both, &[]), "");
        assert_eq!(
            findings(&[1, 2, 2], &both, &[]),
            "message 2 has the charges [1, 2] and the receipts [1]"
        );
        assert_eq!(
            findings(&[1, 2], &[(1, 0), (1, 0), (2, 1)], &[]),
            "message 1 has the charges [0] and the receipts [0, 0]"
        );
        assert_eq!(findings(&[1, 2], &both[..1], &[]), "message 2 has no receipt");
        assert_eq!(findings(&[1], &both, &[]), "message 2 has a receipt for another charge");
        assert_eq!(
            findings(&[1, 2, 3], &both, &[]),
            "message 3, which has no effect, was charged"
        );
    }

    #[test]
    fn the_check_allows_an_uncertain_outcome_only_for_an_interrupted_call_without_an_idempotency_key() {
        let after = |lines| findings(&[1, 2], &[(1, 0)], lines);
        assert_eq!(after(&["open 2", "gone", "uncertain 2"]), "");
        assert_eq!(after(&["open 2", "closed 2 no answer", "uncertain 2"]), "");
        assert_eq!(
            after(&["open 1", "open 2", "closed 2 ", "gone", "uncertain 2"]),
            "message 2 is uncertain, though nothing interrupted it"
        );
        assert_eq!(
            after(&["open 1", "open 2", "gone", "uncertain 1", "uncertain 2"]),
            "message 1 is uncertain despite its key"
        );
    }
}
