//! A provider whose answers a test scripts, and which counts what it is asked.

use std::collections::VecDeque;
use std::sync::Mutex;

use idem::effects::{EffectKey, Failed, Found};
use idem::error::Marked;
use tokio::sync::Notify;

/// What happens to a call. Without a script, the bank acts and answers.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Step {
    /// The request is held up on its way, until [`Bank::go_on`].
    DelayRequest,
    /// The bank acts, and its answer is held up.
    DelayAnswer,
    Answer,
    LoseAnswer,
    Reject,
    Decline,
    Spoil,
    Panic,
}

#[derive(Default)]
pub(crate) struct Bank {
    pub(crate) ignores_keys: bool,
    /// Whether `find` cancels a key that it has not seen.
    pub(crate) cancels: bool,
    pub(crate) is_delayed: Notify,
    pub(crate) go_on: Notify,
    script: Mutex<VecDeque<Step>>,
    calls: Mutex<Vec<(EffectKey, u32)>>,
    charges: Mutex<Vec<EffectKey>>,
}

impl Bank {
    pub(crate) fn then(&self, step: Step) {
        self.script.lock().unwrap().push_back(step);
    }

    pub(crate) fn calls(&self) -> Vec<(EffectKey, u32)> {
        self.calls.lock().unwrap().clone()
    }

    pub(crate) fn charges(&self) -> usize {
        self.charges.lock().unwrap().len()
    }

    /// Returns the charge's number, from 1.
    pub(crate) async fn charge(&self, key: &EffectKey, amount: u32) -> Result<usize, Failed> {
        self.calls.lock().unwrap().push((*key, amount));
        let step = self.script.lock().unwrap().pop_front();
        match step {
            Some(Step::DelayRequest) => self.delay().await,
            Some(Step::Reject) => return Err(Failed::rejected(Marked::transient("429"))),
            Some(Step::Decline) => return Err(Failed::declined("402")),
            Some(Step::Spoil) => return Err(Failed::indeterminate("500")),
            Some(Step::Panic) => panic!("in the call"),
            _ => {}
        }
        let charge = match self.number(key) {
            Some(number) if !self.ignores_keys => number,
            _ => {
                self.charges.lock().unwrap().push(*key);
                self.charges()
            }
        };
        match step {
            Some(Step::DelayAnswer) => self.delay().await,
            Some(Step::LoseAnswer) => Err(std::io::Error::other("no answer"))?,
            _ => {}
        }
        Ok(charge)
    }

    pub(crate) async fn find(&self, key: &EffectKey) -> std::io::Result<Found<usize>> {
        tokio::task::yield_now().await;
        Ok(match self.number(key) {
            None if self.cancels => Found::Never,
            number => number.into(),
        })
    }

    fn number(&self, key: &EffectKey) -> Option<usize> {
        self.charges
            .lock()
            .unwrap()
            .iter()
            .position(|charged| charged == key)
            .map(|index| index + 1)
    }

    pub(crate) async fn delay(&self) {
        self.is_delayed.notify_one();
        self.go_on.notified().await;
    }
}
