//! What must be there: the promises, as a program proceeds.
//!
//! An attempt is one run of a body; each row that it writes is a part with its own number. What is written belongs to
//! the innermost scope (a delivery, a savepoint, a transaction) until that ends as kept, undone or unknown, and then to
//! the enclosing scope.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Model {
    attempts: Vec<Attempt>,
    parts: Vec<Part>,
    /// Innermost last. A program does one thing at a time.
    scopes: Vec<Scope>,
    /// A broker would never redeliver these.
    acknowledged: BTreeSet<u8>,
    /// What was wrong before the effects were checked.
    fault: Option<String>,
    /// Whether deliveries join a transaction opened by sqlx's own `begin`.
    pub(crate) is_plain: bool,
    /// Whether a COPY was dropped whose answer sqlx may take for that of a later statement.
    pub(crate) is_behind: bool,
    /// Whether a body or a caller has done what the docs forbid, and continues: then what it writes may be committed by
    /// itself. It is not acknowledged for that, and what is acknowledged must still be whole.
    is_misused: bool,
}

struct Attempt {
    /// `None` for the caller's own transaction.
    message: Option<u8>,
    fate: Fate,
    is_misused: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fate {
    /// Its transaction is open.
    Open,
    Present,
    Absent,
    /// Whole or absent: dropped during the commit, or committed in a way that does not acknowledge its messages.
    Unknown,
    /// The caller's, which was told that it failed.
    Ignored,
}

struct Part {
    attempt: usize,
    fate: PartFate,
    is_misused: bool,
}

/// Whether the row is there, if its attempt is.
#[derive(Debug, Clone, Copy, PartialEq)]
enum PartFate {
    Must,
    May,
    Never,
}

#[derive(Default)]
struct Scope {
    items: Vec<Item>,
    /// Only its end is still to come.
    is_done: bool,
}

#[derive(Clone, Copy)]
enum Item {
    Part(usize),
    Attempt(usize),
    Acknowledged(u8),
}

/// How a scope ends.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum End {
    Kept,
    Undone,
    Unknown,
    /// Unknown if only its end was still to come, otherwise undone.
    Dropped,
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Written {
    Surely,
    Never,
}

/// How many rows there are, by attempt and part.
pub(crate) type Rows = BTreeMap<(usize, usize), usize>;

impl Model {
    pub(crate) fn open(&mut self) -> usize {
        self.scopes.push(Scope::default());
        self.scopes.len() - 1
    }

    /// What is written in the innermost scope is whole: only its end is still to come.
    pub(crate) fn done(&mut self) {
        self.scopes.last_mut().expect("a scope").is_done = true;
    }

    pub(crate) fn attempt(&mut self, message: Option<u8>) -> usize {
        self.attempts.push(Attempt {
            message,
            fate: Fate::Open,
            is_misused: self.is_misused,
        });
        self.add(Item::Attempt(self.attempts.len() - 1));
        self.attempts.len() - 1
    }

    /// Begins a write. Its result is [recorded](Model::written) if it completes.
    pub(crate) fn part(&mut self, attempt: usize) -> usize {
        self.parts.push(Part {
            attempt,
            fate: PartFate::May,
            is_misused: self.is_misused,
        });
        self.add(Item::Part(self.parts.len() - 1));
        self.parts.len() - 1
    }

    pub(crate) fn written(&mut self, part: usize, written: Written) {
        self.parts[part].fate = match written {
            Written::Surely => PartFate::Must,
            Written::Never => PartFate::Never,
        };
    }

    /// Lasts until the operation is over. What was written before may be gone.
    pub(crate) fn misused(&mut self) {
        self.is_misused = true;
        let open = self.attempts.iter_mut();
        for attempt in open.filter(|attempt| attempt.fate == Fate::Open) {
            attempt.is_misused = true;
        }
        let items = self.scopes.iter().flat_map(|scope| &scope.items);
        for item in items {
            if let Item::Part(part) = *item
                && self.parts[part].fate == PartFate::Must
            {
                self.parts[part].fate = PartFate::May;
            }
        }
    }

    /// Records an operation that failed although nothing in it is wrong.
    pub(crate) fn refused(&mut self) {
        let refused = || "an operation failed in which nothing is wrong".to_owned();
        self.fault.get_or_insert_with(refused);
    }

    /// Takes effect if the enclosing scope is kept.
    pub(crate) fn acknowledged(&mut self, message: u8) {
        self.add(Item::Acknowledged(message));
    }

    /// The value belongs to the attempt whose effect is there.
    pub(crate) fn replayed(&mut self, attempt: usize, message: u8) {
        let found = self.attempts.get(attempt);
        let is_right = found.is_some_and(|found| {
            let is_there = !matches!(found.fate, Fate::Absent | Fate::Ignored);
            // After a misuse it may have been committed by itself, with its claim.
            found.message == Some(message) && (is_there || found.is_misused)
        });
        if !is_right {
            self.fault = Some(format!(
                "message {message} was replayed with the value of attempt {attempt}"
            ));
        }
    }

    pub(crate) fn end(&mut self, scope: usize, end: End) {
        while self.scopes.len() > scope + 1 {
            self.end_innermost(End::Dropped);
        }
        self.end_innermost(end);
    }

    fn end_innermost(&mut self, end: End) {
        let scope = self.scopes.pop().expect("a scope");
        self.is_misused &= !self.scopes.is_empty();
        self.is_behind &= !self.scopes.is_empty();
        match end {
            End::Kept => self.keep(scope.items),
            End::Unknown => self.leave_open(scope.items),
            End::Dropped if scope.is_done => self.leave_open(scope.items),
            End::Undone | End::Dropped => self.undo(&scope.items),
        }
    }

    fn keep(&mut self, items: Vec<Item>) {
        for item in items {
            self.add(item);
        }
    }

    fn undo(&mut self, items: &[Item]) {
        for item in items {
            match *item {
                Item::Part(part) => {
                    let part = &mut self.parts[part];
                    part.fate = if part.is_misused {
                        PartFate::May
                    } else {
                        PartFate::Never
                    };
                }
                Item::Attempt(attempt) => {
                    let attempt = &mut self.attempts[attempt];
                    attempt.fate = if attempt.message.is_some() {
                        Fate::Absent
                    } else {
                        Fate::Ignored
                    };
                }
                Item::Acknowledged(_) => {}
            }
        }
    }

    fn leave_open(&mut self, items: Vec<Item>) {
        let attempts: BTreeSet<usize> = items
            .iter()
            .filter_map(|item| match item {
                Item::Attempt(attempt) => Some(*attempt),
                _ => None,
            })
            .collect();
        for item in items {
            match item {
                Item::Attempt(attempt) => {
                    let attempt = &mut self.attempts[attempt];
                    attempt.fate = if attempt.message.is_some() {
                        Fate::Unknown
                    } else {
                        Fate::Ignored
                    };
                }
                // Belongs to the enclosing attempt.
                Item::Part(part) if !attempts.contains(&self.parts[part].attempt) => {
                    let fate = &mut self.parts[part].fate;
                    if *fate == PartFate::Must {
                        *fate = PartFate::May;
                    }
                }
                Item::Part(_) => {}
                Item::Acknowledged(_) => continue,
            }
            self.add(item);
        }
    }

    /// Adds it to the innermost scope, or permanently if there is none.
    fn add(&mut self, item: Item) {
        if let Some(scope) = self.scopes.last_mut() {
            return scope.items.push(item);
        }
        match item {
            Item::Part(_) => {}
            Item::Attempt(attempt) => {
                let fate = &mut self.attempts[attempt].fate;
                if *fate == Fate::Open {
                    *fate = Fate::Present;
                }
            }
            Item::Acknowledged(message) => {
                self.acknowledged.insert(message);
            }
        }
    }

    /// Compares the model with what another connection sees while no transaction is open.
    pub(crate) fn check(&self, rows: &Rows) -> Result<(), String> {
        if let Some(fault) = &self.fault {
            return Err(fault.clone());
        }
        let mut effects: BTreeMap<u8, Vec<usize>> = BTreeMap::new();
        let mut excused = BTreeSet::new();
        for (number, attempt) in self.attempts.iter().enumerate() {
            let has_rows = rows
                .keys()
                .any(|(of, part)| *of == number && !self.parts[*part].is_misused);
            let Attempt {
                message,
                fate,
                is_misused,
            } = *attempt;
            let is_there = match fate {
                Fate::Open => return Err(format!("attempt {number} is still open")),
                Fate::Ignored => continue,
                // What a body commits by itself after a misuse is not an effect of its message.
                Fate::Absent | Fate::Unknown if is_misused => {
                    excused.extend(message);
                    continue;
                }
                Fate::Present if is_misused && of(rows, number).is_empty() => {
                    excused.extend(message);
                    continue;
                }
                Fate::Absent if has_rows => {
                    return Err(format!(
                        "attempt {number} of message {message:?} failed, and left {:?}",
                        of(rows, number)
                    ));
                }
                Fate::Absent => false,
                Fate::Unknown => has_rows,
                Fate::Present => true,
            };
            if is_there {
                self.check_parts(number, rows)?;
                if let Some(message) = message {
                    effects.entry(message).or_default().push(number);
                }
            }
        }
        for (message, attempts) in &effects {
            if attempts.len() > 1 {
                return Err(format!("message {message} took effect in attempts {attempts:?}"));
            }
        }
        for message in &self.acknowledged {
            if !effects.contains_key(message) && !excused.contains(message) {
                return Err(format!("message {message} is acknowledged, and has none"));
            }
        }
        Ok(())
    }

    /// Checks that the effect of one attempt is whole.
    fn check_parts(&self, attempt: usize, rows: &Rows) -> Result<(), String> {
        for (number, part) in self.parts.iter().enumerate() {
            if part.attempt != attempt {
                continue;
            }
            let found = rows.get(&(attempt, number)).copied().unwrap_or_default();
            let expected = match part.fate {
                PartFate::Must => 1..=1,
                PartFate::May => 0..=1,
                PartFate::Never => 0..=0,
            };
            if !expected.contains(&found) {
                let message = self.attempts[attempt].message;
                return Err(format!(
                    "attempt {attempt} of message {message:?}: part {number} is there {found} times instead of {expected:?}"
                ));
            }
        }
        Ok(())
    }
}

fn of(rows: &Rows, attempt: usize) -> Vec<usize> {
    let parts = rows.keys().filter(|(of, _)| *of == attempt);
    parts.map(|(_, part)| *part).collect()
}
