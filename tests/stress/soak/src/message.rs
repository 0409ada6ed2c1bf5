//! The content of the messages: each is a function of the seed and its number, so both ends and the checker can derive
//! it.

use std::ops::Range;

use fastrand::Rng;

/// How many accounts there are: few, so messages collide.
pub(crate) const ACCOUNTS: i64 = 40;
/// How many aggregates have versions.
pub(crate) const AGGREGATES: i64 = 30;
/// Messages whose numbers are this close ask for the one charge of the same order.
const NUMBERS_OF_AN_ORDER: i64 = 40;
/// Each kind of poison comes at the start of this many messages.
const POISON_PERIOD: i64 = 20_000;

/// Sent together once the harm is over: innocent messages around one that aborts its process.
pub(crate) const LINEUP: Range<i64> = -32..0;
const CULPRIT: i64 = -28;

/// The default percentage of messages with an effect.
pub(crate) const EFFECTS: u8 = 5;

/// What determines the messages of a run.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct Mix {
    /// Determines the messages, and which harm is done after how many deliveries.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// The percentage of messages whose handler calls the provider.
    #[arg(long, default_value_t = EFFECTS)]
    pub(crate) effects: u8,
}

/// Which handler a message is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// A row in the ledger, and a counter.
    Book,
    /// Two counters, in the message's own order, so transfers deadlock.
    Transfer,
    /// One of several messages that ask for the same action: `business_key`.
    Charge,
    /// The newest version of an aggregate: `version`.
    Project,
    /// A value that duplicates also get: `replay`.
    Receipt,
    /// Like [`Kind::Book`], many in one transaction: `each`.
    Batch,
    /// A row in the ledger, with many `attempts`.
    Patient,
    /// The same with one attempt.
    Strict,
    /// An effect whose provider recognises keys.
    Pay,
    /// An effect whose provider does not.
    Mail,
}

/// What a body does each time, after it has written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Poison {
    Permanent,
    Transient,
    Fatal,
}

impl Poison {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Permanent => "permanent error",
            Self::Transient => "transient error, every time",
            Self::Fatal => "aborts the process",
        }
    }
}

/// One message.
#[derive(Debug, Clone)]
pub(crate) struct Message {
    pub(crate) number: i64,
    pub(crate) kind: Kind,
    pub(crate) poison: Option<Poison>,
    pub(crate) account: i64,
    /// The other account of a transfer.
    pub(crate) other: i64,
    pub(crate) amount: i64,
}

impl Message {
    pub(crate) fn of(Mix { seed, effects }: Mix, number: i64) -> Self {
        let mut random = Rng::with_seed(seed ^ number.unsigned_abs().wrapping_mul(0x9e37_79b9_7f4a_7c15));
        // Skipped, because similar seeds start with similar numbers.
        random.u64(..);
        let kind = match random.u8(..100) {
            0..15 => Kind::Book,
            15..23 => Kind::Transfer,
            23..31 => Kind::Charge,
            31..39 => Kind::Project,
            39..45 => Kind::Receipt,
            45..49 => Kind::Patient,
            _ => Kind::Batch,
        };
        let (kind, poison) = match (number % POISON_PERIOD, kind, number % 20) {
            (0 | CULPRIT, ..) => (Kind::Strict, Some(Poison::Fatal)),
            (..0, ..) => (Kind::Strict, None),
            (1, ..) | (3.., Kind::Patient, 0 | 1) => (Kind::Patient, Some(Poison::Permanent)),
            (2, ..) | (3.., Kind::Patient, 2) => (Kind::Patient, Some(Poison::Transient)),
            _ => (kind, None),
        };
        let account = random.i64(0..ACCOUNTS);
        let other = (account + random.i64(1..ACCOUNTS)) % ACCOUNTS;
        let amount = random.i64(1..100);
        let has_effect = number >= 0 && poison.is_none() && random.u8(..100) < effects;
        let kind = match (has_effect, random.bool()) {
            (true, true) => Kind::Pay,
            (true, false) => Kind::Mail,
            (false, _) => kind,
        };
        Self {
            number,
            kind,
            poison,
            account,
            other,
            amount,
        }
    }

    /// The producer's key for it.
    pub(crate) fn key(&self) -> String {
        format!("message-{}", self.number)
    }

    pub(crate) fn has_attempts(&self) -> bool {
        matches!(self.kind, Kind::Patient | Kind::Strict)
    }

    pub(crate) fn has_effect(&self) -> bool {
        matches!(self.kind, Kind::Pay | Kind::Mail)
    }

    /// What its dead letter has to keep: up to 4 KiB of arbitrary bytes.
    pub(crate) fn payload(&self) -> Vec<u8> {
        let mut random = Rng::with_seed(self.number.cast_unsigned());
        let mut payload = vec![0; random.usize(8..=4096)];
        random.fill(&mut payload);
        payload
    }

    pub(crate) fn order(&self) -> i64 {
        self.number / NUMBERS_OF_AN_ORDER
    }

    /// Many accounts share a lane. With more lanes, or none, deliveries would seldom wait together in a pool of eight.
    pub(crate) fn lane(&self) -> i64 {
        self.account % 2
    }

    pub(crate) fn aggregate(&self) -> i64 {
        self.account % AGGREGATES
    }

    /// What the receipt's handler returns.
    pub(crate) fn receipt(&self) -> i64 {
        self.number * 1000 + self.amount
    }
}
