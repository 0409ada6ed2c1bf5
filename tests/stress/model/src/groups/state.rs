//! What the database, the driver and the members of a group know.

/// Everything that can differ between two moments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) committed: Rows,
    /// The open transaction on the group's connection.
    pub(super) transaction: Option<Transaction>,
    pub(super) driver: Driver,
    /// The body that has the connection. A frozen one outlives the driver.
    pub(super) body: Option<Body>,
    /// Whether the driver has seen an error, a dropped member or a long turn.
    pub(super) is_spoiled: bool,
    /// The members that are yet to get their turn.
    pub(super) due: [bool; 3],
    /// The members that wait for the group's outcome.
    pub(super) waiting: [bool; 3],
    pub(super) acknowledged: [bool; 3],
    /// The message whose claim the outside worker has in flight.
    pub(super) outside: Option<usize>,
}

/// The rows of each key.
pub(super) type Rows = [Row; 3];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Row {
    pub(super) is_claimed: bool,
    pub(super) effects: u8,
    pub(super) events: u8,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Transaction {
    pub(super) rows: Rows,
    /// Whether the driver began it. Only then does it have the right id, and the fence.
    pub(super) is_ours: bool,
    pub(super) has_mark: bool,
    /// How often a body has rolled back to a savepoint or failed to get a lock, up to once.
    pub(super) count: u8,
    pub(super) is_sealed: bool,
    pub(super) savepoint: Option<Savepoint>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Savepoint {
    pub(super) owner: usize,
    pub(super) rows: Rows,
    /// Whether it is younger than the mark, which then survives a rollback to it.
    pub(super) keeps_mark: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Driver {
    #[default]
    Claim,
    Turn,
    Check(usize),
    Seal,
    Committing,
    Gone,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Body {
    pub(super) member: usize,
    /// Whether it has sent its write, with whatever result.
    pub(super) has_written: bool,
    /// Whether it has ended a transaction itself.
    pub(super) has_ended: bool,
}

impl State {
    /// Whether a claim of this key would have to wait for the group.
    pub(super) fn holds(&self, key: usize) -> bool {
        self.transaction.is_some_and(|open| open.rows[key].is_claimed)
    }

    pub(super) fn commit(&mut self, rows: Rows) {
        for (row, new) in self.committed.iter_mut().zip(rows) {
            row.is_claimed |= new.is_claimed;
            row.effects += new.effects;
            row.events += new.events;
        }
    }

    /// A whole ordinary delivery.
    pub(super) fn deliver(&mut self, member: usize, key: usize) {
        let row = &mut self.committed[key];
        if !row.is_claimed {
            row.is_claimed = true;
            row.effects += 1;
            row.events += 1;
        }
        self.acknowledged[member] = true;
    }

    /// The driver ends without touching the connection, and the members are on their own.
    pub(super) fn leave(&mut self) {
        self.driver = Driver::Gone;
        self.is_spoiled = false;
        self.due = [false; 3];
        self.waiting = [false; 3];
    }

    pub(super) fn void(&mut self) {
        self.transaction = None;
        self.leave();
    }

    pub(super) fn next_turn(&mut self) {
        self.driver = Driver::Seal;
        if let Some(member) = self.due.iter().position(|is_due| *is_due) {
            self.due[member] = false;
            self.driver = Driver::Turn;
            self.body = Some(Body {
                member,
                ..Body::default()
            });
        }
    }
}
