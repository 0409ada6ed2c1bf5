//! Programs from a seed, with each kind of misuse frequent enough that a few hundred programs cover it, also in
//! combination.

use fastrand::Rng;

use crate::program::*;

/// What a database can do that others cannot.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Abilities {
    pub(crate) copies: bool,
    /// Whether a statement with parameters may be dropped halfway within a transaction. On MySQL, sqlx may then read
    /// the next statement's answer wrongly, or wait forever; the docs of `idem::Source` advise against it.
    pub(crate) cancels_statements: bool,
}

/// Few enough that each message is delivered more than once.
pub(crate) const MESSAGES: u8 = 6;

pub(crate) fn program(seed: u64, abilities: Abilities) -> Program {
    let mut generator = Generator {
        random: Rng::with_seed(seed),
        abilities,
    };
    let length = generator.random.usize(2..=6);
    (0..length).map(|_| generator.op()).collect()
}

struct Generator {
    random: Rng,
    abilities: Abilities,
}

/// Who runs an act.
#[derive(Clone, Copy, PartialEq)]
enum By {
    Body,
    /// A caller in its own transaction. What it does there besides delivering is its own responsibility.
    Caller,
}

impl Generator {
    fn chance(&mut self, percent: u8) -> bool {
        self.random.u8(0..100) < percent
    }

    fn op(&mut self) -> Op {
        let what = match self.random.u8(0..10) {
            0..=3 => What::Deliver(self.delivery(0)),
            4..=6 => What::Outer(self.outer()),
            kind => {
                let hold = if kind >= 8 { Hold::Plain } else { Hold::OfPool };
                let steps = self.random.usize(2..=5);
                What::Hold(hold, (0..steps).map(|_| self.step()).collect())
            }
        };
        let ddl = if self.chance(4) {
            Some(self.random.u8(0..4))
        } else {
            None
        };
        Op { what, ddl }
    }

    fn step(&mut self) -> Step {
        if self.chance(75) {
            Step::Deliver(self.delivery(0))
        } else {
            Step::Outer(self.outer())
        }
    }

    fn outer(&mut self) -> Outer {
        let end = match self.random.u8(0..10) {
            0..=6 => OuterEnd::Commit,
            7 => OuterEnd::PlainCommit,
            8 => OuterEnd::Rollback,
            _ => OuterEnd::Drop,
        };
        Outer {
            is_plain: self.random.bool(),
            acts: self.acts(By::Caller, 0),
            careless: self.chance(60),
            end,
            cancel: self.cancel(25, 60),
        }
    }

    fn delivery(&mut self, level: u8) -> Delivery {
        let form = match self.random.u8(0..6) {
            0 => Form::Claim,
            1 => Form::Once,
            2 => Form::Replay,
            3 => Form::Each,
            _ => Form::Handler,
        };
        let body = Body {
            acts: self.acts(By::Body, level),
            careless: self.chance(50),
            end: match self.random.u8(0..12) {
                0 | 1 => BodyEnd::Fails,
                2 => BodyEnd::Panics,
                _ => BodyEnd::Succeeds,
            },
        };
        Delivery {
            message: self.random.u8(0..MESSAGES),
            form,
            body,
            cancel: self.cancel(20, 30),
        }
    }

    fn acts(&mut self, by: By, level: u8) -> Vec<Act> {
        let most = 4_u8.saturating_sub(level).max(1);
        let length = self.random.u8(1..=most);
        let mut acts: Vec<Act> = (0..length).map(|_| self.act(by, level)).collect();
        if by == By::Body && level == 0 || self.chance(50) {
            acts.push(Act::Write);
        }
        acts
    }

    fn act(&mut self, by: By, level: u8) -> Act {
        if level >= 3 {
            return Act::Write;
        }
        let percent = if by == By::Caller { 50 } else { 8 };
        if self.chance(percent) {
            let mut delivery = self.delivery(level + 1);
            // After that, a caller can close its connection, but neither a body nor a caller within a savepoint can.
            if !self.abilities.cancels_statements && (by == By::Body || level > 0) {
                delivery.cancel = None;
            }
            return Act::Deliver(delivery);
        }
        match self.random.u8(0..24) {
            0..=3 if self.chance(by_ten(level)) => Act::Write,
            0..=6 => self.savepoint(by, level),
            7..=10 => Act::Nested {
                acts: self.acts(by, level + 1),
                end: match self.random.u8(0..8) {
                    0..=3 => NestedEnd::Commit,
                    4 | 5 => NestedEnd::Rollback,
                    6 if by == By::Body => NestedEnd::Forget,
                    _ => NestedEnd::Drop,
                },
                cancel: self.cancel(20, 2),
            },
            11..=14 => Act::Mishap(match self.random.u8(0..6) {
                0 => Mishap::DuplicateKey,
                1 => Mishap::NoTable,
                2 => Mishap::EndingByConstraint,
                3 => Mishap::EndingByTrigger,
                _ => Mishap::Ending,
            }),
            15 | 16 if by == By::Body => Act::RollBackToCallers,
            17..=19 if by == By::Body && self.abilities.copies => Act::CopyIn {
                end: match self.random.u8(0..4) {
                    0 => CopyEnd::Finish,
                    1 => CopyEnd::Abort,
                    _ => CopyEnd::Drop,
                },
                cancel: self.cancel(20, 4),
            },
            20 if by == By::Body && self.abilities.copies => Act::CopyOut {
                reads: self.random.bool(),
            },
            21 if by == By::Body && self.abilities.cancels_statements => Act::CancelledWrite(Cancel {
                polls: self.random.u8(0..3),
                pauses: self.random.bool(),
            }),
            _ => Act::Write,
        }
    }

    fn savepoint(&mut self, by: By, level: u8) -> Act {
        let cancel = self.cancel(20, 12);
        let is_bare = cancel.is_some() && !self.abilities.cancels_statements;
        Act::Savepoint {
            acts: if is_bare { Vec::new() } else { self.acts(by, level + 1) },
            succeeds: self.chance(70),
            cancel,
        }
    }

    /// More often after few polls than after many, up to `most`.
    fn cancel(&mut self, percent: u8, most: u8) -> Option<Cancel> {
        if !self.chance(percent) {
            return None;
        }
        let most = self.random.u8(0..=most);
        Some(Cancel {
            polls: self.random.u8(0..=most),
            pauses: self.random.bool(),
        })
    }
}

/// The deeper, the simpler.
fn by_ten(level: u8) -> u8 {
    30 + 30 * level
}
