//! The program's side: it gives messages up, and runs the worker.

use std::sync::Mutex;

use idem::failures::Put;
use idem::{DeadLetters, Delivery, Received};

use crate::db::Db;
use crate::run::Terminal;

macro_rules! with_pool {
    ($db:expr, $pool:ident => $body:expr) => {
        with_pool!($db, $pool => $body, Postgres MySql Sqlite)
    };
    ($db:expr, $pool:ident => $body:expr, $($kind:ident)*) => {
        match &$db.own {
            $($crate::db::Own::$kind(fixture) => {
                let $pool = &fixture.pool(3).await;
                $body;
                $pool.close().await;
            })*
        }
    };
}
pub(crate) use with_pool;

impl Db {
    pub(crate) fn with_letters(self) -> Self {
        self.line("migrate --letters").done();
        self
    }

    pub(crate) async fn give_up_all(&self, messages: Vec<(Delivery<'_>, Received, String)>) {
        with_pool!(self, pool => for (delivery, received, error) in messages {
            let put = DeadLetters::new(pool).put(delivery, &received, error).await.unwrap();
            assert!(matches!(put, Put::Stored(_)), "{put:?}");
        });
    }

    pub(crate) async fn give_up(&self, delivery: Delivery<'_>, error: &str) {
        self.give_up_all(vec![(delivery, Received::new("{}").attempt(5), error.to_owned())])
            .await;
    }

    /// Letters 1 and 2 of `billing` in one group, and letter 3 of `mail`.
    pub(crate) async fn three_letters(&self) {
        self.give_up(Delivery::of("billing", "evt-1"), "no account 17").await;
        self.give_up(Delivery::of("billing", "evt-2"), "no account 18").await;
        self.give_up(Delivery::of("mail", "evt-1"), "mailbox is full").await;
    }

    /// Runs the worker of `billing`, and returns the payloads that its handler has processed.
    pub(crate) async fn work(&self) -> Vec<Vec<u8>> {
        let payloads = &Mutex::new(Vec::new());
        with_pool!(self, pool => {
            let worker = DeadLetters::worker(pool).on("billing", move |letter| async move {
                let delivery = Delivery::of("billing", letter.letter().key.clone().unwrap()).with_letters();
                let outcome = delivery.once(letter.source(), async |_| Ok::<_, idem::Error>(())).await;
                payloads.lock().unwrap().push(letter.payload().to_vec());
                outcome
            });
            assert_eq!(worker.run_once().await.unwrap().failed, 0);
        });
        payloads.lock().unwrap().clone()
    }

    /// The ids that `idem dead list` shows with these options.
    pub(crate) fn ids(&self, options: &str) -> Vec<i64> {
        let json = self.line(format!("dead list --json {options}").trim()).json();
        let letters = json["letters"].as_array().unwrap();
        letters.iter().map(|letter| letter["id"].as_i64().unwrap()).collect()
    }

    /// Starts a command in a terminal, and waits for its question.
    pub(crate) fn asked(&self, line: &str) -> Terminal {
        let terminal = self.terminal(&line.split(' ').collect::<Vec<_>>());
        terminal.wait_for("N] ");
        terminal
    }
}

#[track_caller]
pub(crate) fn has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
