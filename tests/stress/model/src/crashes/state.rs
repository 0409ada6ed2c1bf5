/// The whole state at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) messages: Vec<Message>,
    /// How often poison has killed a process.
    pub(super) deaths: i8,
    pub(super) kills: u8,
    pub(super) outages: u8,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Message {
    pub(super) broker: Broker,
    pub(super) deliveries: [Option<Delivery>; 2],
    pub(super) row: Row,
    pub(super) done: bool,
    pub(super) given_up: bool,
    /// Whether a dead process's transaction still holds the key.
    pub(super) adrift: bool,
    /// How often the body has really failed, up to the limit.
    pub(super) errors: i8,
    /// How many ends each process has yet to record in the background.
    pub(super) tasks: [u8; 2],
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Broker {
    #[default]
    New,
    Delivered,
    Acknowledged,
}

/// The counts of a message. A deleted row is the same as an empty one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Row {
    pub(super) run: Option<Run>,
    pub(super) crashes: i8,
    pub(super) failures: i8,
}

/// A run's token. Tokens are unique, so all that matters is who recognizes one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Run {
    /// It belongs to this copy's delivery.
    Live(usize),
    /// This process has yet to record its end.
    Remembered(u8),
    Forgotten,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Delivery {
    pub(super) process: u8,
    pub(super) step: Step,
    pub(super) is_suspect: bool,
    /// Whether it has a token, and so an end to record.
    pub(super) has_token: bool,
}

/// A step of a delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Step {
    /// Takes the process's lock, shared, as a redelivery.
    Enter,
    /// Writes its token unless there is a token or a claim. Only for redeliveries.
    Announce,
    /// Takes the process's lock: exclusive for a suspect, shared for a first delivery.
    Lock,
    /// Counts a crash in advance, unless there is a claim.
    Count,
    /// BEGIN and the claim.
    Claim,
    /// The body and COMMIT.
    Body,
    /// Records an orderly end and a failure.
    RecordFailure,
    /// Records an orderly end only.
    RecordOutage,
    /// Undoes the count or the token, because the key was in flight.
    GiveBack,
    /// Deletes the row if it has a token, after a success or a duplicate.
    Clear,
    /// Commits the claim with a letter, unless there is a claim.
    GiveUp,
    /// Acknowledges the message.
    Acknowledge,
}

impl Message {
    pub(super) fn deliver(&mut self, copy: usize, process: u8) {
        let step = if self.broker == Broker::New {
            Step::Lock
        } else {
            Step::Enter
        };
        self.broker = Broker::Delivered;
        self.deliveries[copy] = Some(Delivery {
            process,
            step,
            is_suspect: false,
            has_token: false,
        });
    }

    /// Ends a delivery. If its token is still in the row, it becomes `left`.
    pub(super) fn end(&mut self, copy: usize, left: Run) {
        self.deliveries[copy] = None;
        if self.row.run == Some(Run::Live(copy)) {
            self.row.run = Some(left);
        }
    }

    pub(super) fn is_claimed(&self) -> bool {
        self.done || self.given_up
    }

    pub(super) fn is_held(&self) -> bool {
        self.adrift || self.is_at(Step::Body)
    }

    pub(super) fn is_at(&self, step: Step) -> bool {
        self.deliveries.iter().flatten().any(|delivery| delivery.step == step)
    }
}

impl State {
    pub(super) fn deliveries(&self) -> impl Iterator<Item = &Delivery> {
        self.messages.iter().flat_map(|message| &message.deliveries).flatten()
    }

    /// The process loses its deliveries and its memory.
    pub(super) fn kill(&mut self, process: u8) {
        for message in &mut self.messages {
            for (copy, delivery) in message.deliveries.into_iter().enumerate() {
                if let Some(delivery) = delivery.filter(|delivery| delivery.process == process) {
                    message.adrift |= delivery.step == Step::Body;
                    message.end(copy, Run::Forgotten);
                }
            }
            message.tasks[usize::from(process)] = 0;
            if message.row.run == Some(Run::Remembered(process)) {
                message.row.run = Some(Run::Forgotten);
            }
        }
    }
}
