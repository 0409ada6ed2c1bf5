//! Accounts for each dead letter.

use idem::DeadLetters;
use idem::failures::{Contents, Filter};

use super::{Effects, Expected, Verdict};
use crate::store::{Store, with_pool};
use crate::tally::Counts;

pub(super) async fn read(store: &Store) -> Result<Vec<Contents>, idem::Error> {
    with_pool!(store, pool => {
        let letters = DeadLetters::new(pool);
        let mut all = Vec::new();
        for letter in letters.list(&Filter::all(), u32::MAX).await? {
            all.extend(letters.show(letter.id).await?);
        }
        Ok(all)
    })
}

impl Expected {
    pub(crate) fn poison_by_kind(&self) -> Counts {
        let mut counts = Counts::default();
        for poison in self.poison.values().filter_map(|message| message.poison) {
            counts.add(poison.name(), 1);
        }
        counts
    }
}

impl Effects {
    pub(crate) fn letters_by_error(&self) -> Counts {
        let mut counts = Counts::default();
        for contents in &self.letters {
            counts.add(&contents.letter.error, 1);
        }
        counts
    }
}

impl Verdict {
    pub(super) fn judge_letters(&mut self, expected: &Expected, effects: &Effects) {
        let mut others: Vec<&Contents> = effects.letters.iter().collect();
        for (number, message) in &expected.poison {
            let key = Some(message.key());
            let own: Vec<_> = others.extract_if(.., |contents| contents.letter.key == key).collect();
            match own[..] {
                [] => self.lost.push(format!("poison {number} has no letter")),
                [one] if one.received.payload() == message.payload() => {}
                [_] => self
                    .wrong
                    .push(format!("the letter of poison {number} has another payload")),
                _ => self.doubled.push(format!("poison {number} has {} letters", own.len())),
            }
            if effects.ledger.contains_key(number) {
                self.wrong.push(format!("poison {number} was applied"));
            }
        }
        for Contents { letter, .. } in others {
            let key = letter.key.as_deref().unwrap_or("a message without a key");
            self.wrong
                .push(format!("{key} is innocent, and has a letter: {}", letter.error));
        }
    }
}
