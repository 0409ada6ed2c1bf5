//! Random changes, deploys, rollbacks and redeliveries. A refused change is only accepted if it is harmless. Records and claims
//! are real.
//!
//! Each handler does some pieces of *work*, which a split or a merge moves, and which must never be done twice for a message.
//! `IDEM_SEED` and `IDEM_RUNS` choose other runs.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use idem::declarations::DeclareError;
use idem::internal::Program;
use idem::replicas::Presence;
use idem_tests::consuming::setting;

use super::store::{Running, Store};
use crate::sketch::{Sketch, handler, service};

const TYPES: [&str; 2] = ["paid", "sent"];

#[derive(Debug, Clone)]
struct Handler {
    consumer: u32,
    function: u32,
    /// The field that is the key, or 0 for the message's id.
    key: u32,
    kind: &'static str,
    work: BTreeSet<u32>,
    edit: u32,
}

#[derive(Debug, Clone)]
struct Version {
    handlers: Vec<Handler>,
    id: u32,
    /// The sender's name, which precedes each type and each id.
    sender: u32,
    /// Each thing is sent under two types, with an id for each. This says which of the two the handlers are routed.
    alias: u32,
}

/// All that decides whether a piece of work finds the claim of its earlier run.
type Claim = (u32, u32, &'static str, u32, u32, u32);

impl Version {
    fn program(&self) -> Program {
        let sketch = |declared: &Handler| {
            let key = match declared.key {
                0 => "MessageId".to_owned(),
                field => format!("Json.field_{field}"),
            };
            handler(&format!("consumer-{}", declared.consumer))
                .named(&format!("function_{}", declared.function))
                .with("key", &key)
                .with("body", &format!("{:?} {}", declared.work, declared.edit))
                .id(&format!("header:{}", self.id))
                .inbox("shop")
                .on(&format!("sender-{}:{}.{}", self.sender, declared.kind, self.alias))
        };
        let mut program = service(&self.handlers.iter().map(sketch).collect::<Vec<Sketch>>());
        let senders = [format!("sender-{}", self.sender)];
        program.senders.insert("shop".to_owned(), senders.into());
        program
    }

    fn claims(&self) -> BTreeMap<u32, Claim> {
        let mut claims = BTreeMap::new();
        for handler in &self.handlers {
            let claim = (
                handler.consumer,
                handler.key,
                handler.kind,
                self.id,
                self.sender,
                self.alias,
            );
            claims.extend(handler.work.iter().map(|work| (*work, claim)));
        }
        claims
    }

    /// Makes one change. `fresh` is a number that no name and no work has yet.
    fn change(&mut self, rng: &mut Rng, fresh: u32) {
        let index = rng.usize(..self.handlers.len());
        let chosen = self.handlers[index].clone();
        let new_handler = |kind, work| Handler {
            consumer: fresh,
            function: fresh,
            kind,
            work,
            ..chosen.clone()
        };
        let partner = self
            .handlers
            .iter()
            .position(|other| other.kind == chosen.kind && other.consumer != chosen.consumer);
        match (rng.u32(..10), partner) {
            (0, _) => self.handlers[index].function = fresh,
            (1, _) => self.handlers[index].edit = fresh,
            (2, _) => self.handlers[index].key = rng.u32(..3),
            (3, _) => self.id = rng.u32(..3),
            (4, _) => self.handlers[index].consumer = fresh,
            (5, _) => self.handlers[index] = new_handler(chosen.kind, chosen.work.clone()),
            (6, _) if chosen.work.len() > 1 => {
                let moved = self.handlers[index].work.pop_last();
                self.handlers
                    .push(new_handler(chosen.kind, moved.into_iter().collect()));
            }
            (7, Some(partner)) => {
                self.handlers[partner].work.extend(&chosen.work);
                self.handlers.remove(index);
            }
            (8, _) if self.handlers.len() > 1 => drop(self.handlers.remove(index)),
            _ => self
                .handlers
                .push(new_handler(TYPES[rng.usize(..2)], [fresh, fresh + 1].into())),
        }
    }
}

struct Run<'s> {
    store: &'s Store,
    rng: Rng,
    /// Every version that has started.
    history: Vec<Version>,
    running: Vec<(Version, Running)>,
    /// How often each piece of work was done for each message.
    done: BTreeMap<(u32, u32), u32>,
    messages: u32,
    /// The messages before this one were sent before the routes last changed, and do not come again.
    first_repeatable: u32,
    /// The names that the program's code accepts. Nobody ever removes one.
    accepted: Vec<String>,
    refusals: u32,
    log: Vec<String>,
}

impl Run<'_> {
    /// Starts the version, in a rolling deploy or after a stop. If it is refused, the old one goes on.
    async fn deploy(&mut self, version: Version) {
        self.stop_all_but(1).await;
        let last = self.running.last().map(|(version, _)| version.clone());
        if self.rng.bool() {
            self.stop_all_but(0).await;
        }
        self.log
            .push(format!("deploy beside {} running: {version:?}", self.running.len()));
        // A start would wait for a running process to fall silent. The check gives the same answer at once.
        let version = match self.program(&version).check(&self.store.pool).await {
            Ok(_) => version,
            Err(DeclareError::Refused(refusal)) if self.is_harmless(&version) => {
                self.log.push(format!("accept: {refusal}"));
                self.accepted.extend(refusal.changes);
                version
            }
            Err(DeclareError::Refused(refusal)) => {
                self.log.push(refusal.to_string());
                self.refusals += 1;
                last.clone().unwrap()
            }
            Err(error) => panic!("{error:?}"),
        };
        if last.is_some_and(|last| last.alias != version.alias) {
            self.first_repeatable = self.messages;
        }
        let process = self.store.run(&self.program(&version)).await;
        self.history.push(version.clone());
        self.running.push((version, process));
    }

    fn program(&self, version: &Version) -> Program {
        let mut program = version.program();
        program.accepted.clone_from(&self.accepted);
        program
    }

    /// Whether each piece of work has the same claim as in every earlier version that had it.
    fn is_harmless(&self, version: &Version) -> bool {
        let claims = version.claims();
        let mut earlier = self.history.iter().flat_map(Version::claims);
        earlier.all(|(work, claim)| claims.get(&work).is_none_or(|own| *own == claim))
    }

    async fn stop_all_but(&mut self, newest: usize) {
        while self.running.len() > newest {
            let (_, process) = self.running.remove(0);
            process.report(Presence::Stopped).await;
        }
    }

    /// Gives a message to the handlers of every running version, as the replicas' hand-over and a redelivery would.
    async fn deliver(&mut self, message: u32) {
        self.log.push(format!("deliver {message}"));
        let kind = TYPES[message as usize % 2];
        for (version, _) in &self.running {
            for handler in version.handlers.iter().filter(|handler| handler.kind == kind) {
                let key = match handler.key {
                    0 => format!("{}:id-{}-{}-{message}", version.sender, version.id, version.alias),
                    field => format!("field-{field}-{message}"),
                };
                if self.store.claim(&format!("consumer-{}", handler.consumer), &key).await {
                    for work in &handler.work {
                        *self.done.entry((message, *work)).or_default() += 1;
                    }
                }
            }
        }
    }

    async fn step(&mut self, fresh: u32) {
        match self.rng.u32(..7) {
            0 | 1 => {
                let mut version = self.running.last().unwrap().0.clone();
                for change in 0..self.rng.u32(1..3) {
                    version.change(&mut self.rng, fresh + 2 * change);
                }
                self.deploy(version).await;
            }
            2 => {
                // The sender and the types stay, because a change to them in one deploy with others cannot be seen.
                let Version { sender, alias, .. } = self.running.last().unwrap().0;
                let earlier = self.history[self.rng.usize(..self.history.len())].clone();
                let earlier = Version {
                    sender,
                    alias,
                    ..earlier
                };
                self.deploy(earlier).await;
            }
            3 => {
                let message = self.messages;
                self.messages += 1;
                self.deliver(message).await;
                let versions = self.running.iter().map(|(version, _)| version);
                for handler in versions.flat_map(|version| &version.handlers) {
                    let is_done = |work: &u32| self.done.contains_key(&(message, *work));
                    let is_meant = handler.kind == TYPES[message as usize % 2];
                    assert!(
                        !is_meant || handler.work.iter().all(is_done),
                        "lost:\n{}",
                        self.log.join("\n")
                    );
                }
            }
            4 => self.stop_all_but(1).await,
            5 => {
                let mut version = self.running.last().unwrap().0.clone();
                if self.rng.bool() {
                    version.sender = fresh;
                } else {
                    // A route that has never delivered a message may be corrected, so let each deliver one.
                    for _ in TYPES {
                        self.deliver(self.messages).await;
                        self.messages += 1;
                    }
                    version.alias = fresh;
                }
                self.deploy(version).await;
            }
            _ => {
                for message in self.first_repeatable..self.messages {
                    self.deliver(message).await;
                }
            }
        }
    }
}

#[tokio::test]
async fn p21_random_deploys_are_either_refused_or_process_each_message_exactly_once() {
    let store = Store::new().await;
    let first_seed = setting("IDEM_SEED", 1);
    let mut refusals = 0;
    let mut acceptances = 0;
    for seed in first_seed..first_seed + setting("IDEM_RUNS", 30) {
        store.clear().await;
        let mut run = Run {
            store: &store,
            rng: Rng::with_seed(seed),
            history: Vec::new(),
            running: Vec::new(),
            done: BTreeMap::new(),
            messages: 0,
            first_repeatable: 0,
            accepted: Vec::new(),
            refusals: 0,
            log: Vec::new(),
        };
        let first = Handler {
            consumer: 0,
            function: 0,
            key: 0,
            kind: "paid",
            work: [0, 1, 2].into(),
            edit: 0,
        };
        run.deploy(Version {
            handlers: vec![first],
            id: 0,
            sender: 0,
            alias: 0,
        })
        .await;
        for step in 1..=25 {
            run.step(step * 10).await;
            let twice = run.done.iter().find(|(_, times)| **times > 1);
            assert_eq!(twice, None, "seed {seed}:\n{}", run.log.join("\n"));
        }
        refusals += run.refusals;
        acceptances += run.accepted.len();
    }
    assert!(refusals > 0, "no run has met a refusal");
    assert!(acceptances > 0, "no run has accepted a change");
}
