//! The rows of the suite `service`, and their contenders.

use std::time::Duration;

use idem_consume::Service;

use crate::draining::work::Work;
use crate::draining::{Routes, Settings, handlers, keeping};

/// Except over the link of 10 ms, a backlog is as long as its contender needs for a turn of one or two seconds.
pub(super) const ROWS: &[Row] = &[
    Row {
        word: "update",
        title: "one UPDATE of a random one of 100,000 accounts",
        contenders: &[
            by_hand(3000),
            service("plain", 3000, |consumer| consumer.on("#", handlers::credit)),
            service("keeping", 3000, |consumer| consumer.on("#", handlers::credit)).with(keeping),
            service("coalesce", 7000, |consumer| {
                consumer.on("#", handlers::credit_in_groups)
            }),
            service("each", 10_000, |consumer| consumer.on("#", handlers::credit_each)),
            service("set", 16_000, |consumer| consumer.on("#", handlers::credit_all)),
        ],
        ..UPDATE
    },
    Row {
        word: "typical",
        title: "typical work in order, on 100,000 evenly spread keys",
        work: Work::Typical,
        contenders: &[
            by_hand(2400),
            service("plain", 2400, |consumer| consumer.on("#", handlers::book)),
            service("keeping", 2400, |consumer| consumer.on("#", handlers::book)).with(keeping),
            service("coalesce", 6000, |consumer| consumer.on("#", handlers::book_by_key)),
        ],
        ..UPDATE
    },
    Row {
        word: "remote",
        title: "the same work as `typical`, over a link that adds 1 ms",
        work: Work::Typical,
        delay: Duration::from_millis(1),
        contenders: &[
            by_hand(1000),
            service("plain", 1000, |consumer| consumer.on("#", handlers::book)),
        ],
        ..UPDATE
    },
    Row {
        word: "zipf",
        title: "typical work in order, on 10,000 keys with Zipf's distribution (s = 1)",
        work: Work::Typical,
        keys: Keys::Zipf,
        contenders: &[
            by_hand(2400),
            service("plain", 2400, |consumer| consumer.on("#", handlers::book)),
            service("coalesce", 6000, |consumer| consumer.on("#", handlers::book_by_key)),
            service("unordered", 6000, |consumer| consumer.on("#", handlers::book_by_key)).without_order(),
        ],
        ..UPDATE
    },
    Row {
        word: "link",
        title: "the same work as `zipf`, over a link that adds 1 ms",
        work: Work::Typical,
        keys: Keys::Zipf,
        delay: Duration::from_millis(1),
        // The hottest key's share varies in so short a backlog, so all contenders get the same one.
        contenders: &[
            by_hand(700),
            service("plain", 700, |consumer| consumer.on("#", handlers::book)),
            service("coalesce", 700, |consumer| consumer.on("#", handlers::book_by_key)),
            service("unordered", 700, |consumer| consumer.on("#", handlers::book_by_key)).without_order(),
        ],
        ..UPDATE
    },
    Row {
        word: "redelivered",
        title: "one UPDATE, for a fresh backlog and for one that was delivered before",
        redelivers: true,
        contenders: &[
            by_hand(2500),
            service("plain", 2500, |consumer| consumer.on("#", handlers::credit)),
            service("coalesce", 6000, |consumer| {
                consumer.on("#", handlers::credit_in_groups)
            }),
            service("each", 8000, |consumer| consumer.on("#", handlers::credit_each)),
        ],
        ..UPDATE
    },
    Row {
        word: "one-row",
        title: "one key without an order, over a link that adds 10 ms; each body updates the same row",
        keys: Keys::One,
        delay: Duration::from_millis(10),
        contenders: &[
            by_hand(200),
            service("plain", 200, |consumer| consumer.on("#", handlers::credit)),
            service("coalesce", 200, |consumer| consumer.on("#", handlers::credit_by_key)),
        ],
        ..UPDATE
    },
    Row {
        word: "one-key",
        title: "one key without an order, over a link that adds 10 ms; each body inserts its own row",
        work: Work::Insert,
        keys: Keys::One,
        delay: Duration::from_millis(10),
        contenders: &[
            by_hand(200),
            service("plain", 200, |consumer| consumer.on("#", handlers::record)),
            service("coalesce", 200, |consumer| consumer.on("#", handlers::record_by_key)),
        ],
        ..UPDATE
    },
];

/// The defaults of a row.
const UPDATE: Row = Row {
    word: "",
    title: "",
    work: Work::Update,
    keys: Keys::Even,
    delay: Duration::ZERO,
    redelivers: false,
    contenders: &[],
};

pub(super) struct Row {
    /// Selects the row on the command line.
    pub(super) word: &'static str,
    pub(super) title: &'static str,
    pub(super) work: Work,
    pub(super) keys: Keys,
    /// What the link adds to each round trip to the database.
    pub(super) delay: Duration,
    /// Whether each contender has a second turn, with messages that were all delivered once before.
    pub(super) redelivers: bool,
    /// The hand-written loop comes first.
    pub(super) contenders: &'static [Contender],
}

/// How the messages are spread over the accounts.
#[derive(Clone, Copy)]
pub(super) enum Keys {
    Even,
    /// The key of rank `n` has a share in proportion to `1 / n`, which is a tenth for the hottest.
    Zipf,
    One,
}

pub(super) struct Contender {
    /// Selects the contender on the command line, and names it in the table.
    pub(super) word: &'static str,
    pub(super) messages: u32,
    /// `None` for the hand-written loop.
    pub(super) routes: Option<Routes>,
    /// Typical work runs in order for each key, unless this is set. Other work has no order.
    pub(super) waives_order: bool,
    pub(super) settings: Settings,
}

const fn by_hand(messages: u32) -> Contender {
    Contender {
        word: "hand",
        messages,
        routes: None,
        waives_order: false,
        settings: Service::relay_elsewhere,
    }
}

const fn service(word: &'static str, messages: u32, routes: Routes) -> Contender {
    Contender {
        word,
        routes: Some(routes),
        ..by_hand(messages)
    }
}

impl Contender {
    const fn with(mut self, settings: Settings) -> Self {
        self.settings = settings;
        self
    }

    const fn without_order(mut self) -> Self {
        self.waives_order = true;
        self
    }
}
