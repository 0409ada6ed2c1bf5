//! Simulates the circuit breaker and the retry decisions under outages and poison messages, with fixed seeds and
//! virtual time. It measures how many healthy messages are dead-lettered, and how often the handler is called for each
//! poison message. `--nocapture` prints those numbers.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use crate::error::mark::Marked;
use crate::verdict::blame::Failure;
use crate::verdict::circuit::{CAPACITY, Circuit, Symptom};
use crate::verdict::judge::Standing;
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::policy::Policy;

const SEEDS: u64 = 4;
const ATTEMPTS: u32 = 5;
const PREFETCH: usize = 80;
/// The most calls allowed for a poison message (one that always fails), if no other messages succeed to show that there
/// is no outage.
const MOST_CALLS: u32 = 400;

#[derive(Clone, Copy)]
struct Scenario {
    messages: u32,
    /// The mean time between two messages, in milliseconds.
    gap: u32,
    /// The percentage of calls that fail in this second.
    down: fn(u64) -> u32,
    /// The chance in percent that the message with this number is poison.
    poison: fn(u32) -> u32,
    poison_error: fn(&mut Random) -> Marked,
}

/// Five messages a second, for ten minutes.
const BUSY: Scenario = Scenario {
    messages: 3000,
    gap: 200,
    down: |_| 0,
    poison: |_| 0,
    poison_error: unclear,
};

const SHORT: Scenario = Scenario { messages: 500, ..BUSY };

/// Twenty messages at once, and then no more.
const IDLE: Scenario = Scenario {
    messages: 20,
    gap: 10,
    ..BUSY
};

/// The worst of all seeds.
#[derive(Debug, Default)]
struct Measures {
    buried: u32,
    /// The most calls for a poison message in the first half of the traffic.
    early_calls: u32,
    /// The most calls for any poison message.
    calls: u32,
    /// The longest time from a healthy message's arrival to its success.
    wait: Duration,
}

/// The generator `SplitMix64`.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u32) -> u32 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ self.0 >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        u32::try_from((mixed ^ mixed >> 31) % u64::from(end)).unwrap_or_default()
    }
}

/// Returns a random transient error. Outages and poison both use these, so the text cannot tell them apart.
fn unclear(random: &mut Random) -> Marked {
    let id: String = (0..8).filter_map(|_| char::from_u32(97 + random.below(26))).collect();
    Marked::transient(match random.below(5) {
        0 => format!("503 Service Unavailable (request req_{id})"),
        1 => format!("error sending request for url (https://{id}.pay.example/charges)"),
        2 => format!("upstream connect error, trace {id}"),
        3 => "<html><title>Bad Gateway</title></html>".to_owned(),
        _ => "operation timed out".to_owned(),
    })
}

struct Message {
    arrived: Duration,
    is_poison: bool,
    calls: u32,
    failures: u32,
}

impl Scenario {
    fn down(self, down: fn(u64) -> u32) -> Self {
        Self { down, ..self }
    }

    fn poison(self, poison: fn(u32) -> u32) -> Self {
        Self { poison, ..self }
    }

    fn failing_with(self, poison_error: fn(&mut Random) -> Marked) -> Self {
        Self { poison_error, ..self }
    }

    fn every(self, gap: u32) -> Self {
        Self { gap, ..self }
    }

    fn measure(self, name: &str, policy: fn() -> Policy) -> Measures {
        let mut worst = Measures::default();
        for seed in 0..SEEDS {
            // Turn the policy's jitter off, because it cannot be seeded.
            self.run(&policy().jitter(0), &mut Random(seed), &mut worst);
        }
        println!("{name}: {worst:?}");
        worst
    }

    /// Simulates a consumer that holds a failed message during an outage, and otherwise returns it to the broker. The
    /// broker sends the oldest message first, which is the worst order for finding out whether the provider is up.
    ///
    /// Each field of `worst` is raised to this run's result, if that is worse. `buried` counts the healthy messages
    /// that became dead letters.
    fn run(self, policy: &Policy, random: &mut Random, worst: &mut Measures) {
        let start = Instant::now();
        let mut arrived = Duration::ZERO;
        let mut buried = 0;
        let mut messages = Vec::new();
        let mut due = BinaryHeap::new();

        // Generate the messages. `due` orders the coming deliveries by their simulated time.
        for number in 0..self.messages {
            arrived += Duration::from_millis(random.below(2 * self.gap).into());
            due.push(Reverse((arrived, messages.len())));
            messages.push(Message {
                arrived,
                is_poison: random.below(100) < (self.poison)(number),
                calls: 0,
                failures: 0,
            });
        }

        // `held` has the messages that the consumer holds during an outage. While they fill its prefetch, the others
        // wait at the broker, in `queued`.
        let mut held = BTreeSet::new();
        let mut queued = BTreeSet::new();
        let half = messages.len() / 2;
        while let Some(Reverse((now, id))) = due.pop() {
            if !held.remove(&id) && held.len() >= PREFETCH {
                queued.insert(id);
                continue;
            }
            let message = &mut messages[id];
            match self.call(policy, random, id as u64, message, now, start + now) {
                Verdict::Redeliver { after, reason } => {
                    // Apply a jitter of up to 50%, and allow 20 ms for the redelivery.
                    let after = after * (100 - random.below(51)) / 100;
                    due.push(Reverse((now + after + Duration::from_millis(20), id)));
                    if reason == Reason::Outage {
                        held.insert(id);
                    }
                }
                Verdict::Acknowledge { .. } => worst.wait = worst.wait.max(now.saturating_sub(message.arrived)),
                Verdict::DeadLetter { .. } if message.is_poison => {
                    worst.calls = worst.calls.max(message.calls);
                    worst.early_calls = worst.early_calls.max(if id < half { message.calls } else { 0 });
                }
                Verdict::DeadLetter { .. } => buried += 1,
            }
            if held.len() < PREFETCH {
                due.extend(queued.pop_first().map(|id| Reverse((now, id))));
            }
        }
        assert!(queued.is_empty());
        worst.buried = worst.buried.max(buried);
    }

    /// Simulates one delivery of a message, and returns the policy's verdict. `time` is how long the scenario has run,
    /// and `now` is the same moment as an `Instant`.
    fn call(
        self,
        policy: &Policy,
        random: &mut Random,
        id: u64,
        message: &mut Message,
        time: Duration,
        now: Instant,
    ) -> Verdict {
        message.calls += 1;
        assert!(message.calls < 10 * MOST_CALLS, "the message is never settled");

        // Fail if the provider is down for this call, or if the message is one that always fails.
        let error = if random.below(100) < (self.down)(time.as_secs()) {
            unclear(random)
        } else if message.is_poison {
            (self.poison_error)(random)
        } else {
            policy.breaker.succeeded("billing", id, now);
            return Verdict::Acknowledge { reason: Reason::Done };
        };

        // Count and judge the failure, as a handler with `attempts` does.
        let mut failure = Failure::from_error(&error, policy);
        let charge = policy.charge("billing", id, &mut failure, now);
        message.failures = u32::try_from(i64::from(message.failures) + charge.attempts).unwrap_or_default();
        let standing = Standing {
            failures: message.failures,
            limit: ATTEMPTS,
            age: Duration::ZERO,
        };
        policy.judge(&failure, charge, standing)
    }
}

fn during(is_so: bool, percent: u32) -> u32 {
    if is_so { percent } else { 0 }
}

#[test]
fn p15_healthy_messages_do_not_become_dead_letters_during_an_outage() {
    for (name, scenario) in [
        ("total", BUSY.down(|second| during((60..300).contains(&second), 100))),
        ("nine in ten", BUSY.down(|_| 90)),
        ("half", BUSY.down(|_| 50)),
        ("a quarter", BUSY.down(|_| 25)),
        ("flapping fast", BUSY.down(|second| during(second % 20 < 10, 100))),
        ("flapping slowly", BUSY.down(|second| during(second % 70 < 60, 100))),
        (
            "flapping, sparse",
            BUSY.every(1000).down(|second| during(second % 120 < 60, 95)),
        ),
        ("idle, for hours", IDLE.down(|second| during(second < 40_000, 100))),
        ("idle, some get through", IDLE.down(|second| during(second < 3600, 95))),
    ] {
        assert_eq!(scenario.measure(name, Policy::new).buried, 0, "{name}");
        let without = scenario.measure("  without the breaker", || Policy::new().without_breaker());
        assert!(without.buried > 0, "{name} is harmless");
    }
}

#[test]
fn p15_a_poison_message_is_tried_a_bounded_number_of_times() {
    let run = BUSY.poison(|number| during((100..180).contains(&number), 100));
    let some = BUSY.poison(|_| 5);
    let refused = |_: &mut Random| Marked::transient(io::Error::from(ErrorKind::ConnectionRefused));
    for (name, scenario, most) in [
        ("declines", run.failing_with(|_| Marked::declined("no funds")), ATTEMPTS),
        ("panics", run.failing_with(|_| Marked::panicked()), ATTEMPTS),
        (
            "scattered",
            BUSY.poison(|number| during(number % 20 == 0, 100)),
            ATTEMPTS,
        ),
        (
            "one bad host",
            BUSY.poison(|number| during(number == 9, 100)).failing_with(refused),
            10,
        ),
        ("a run", run, 20),
        ("a tenth", BUSY.poison(|_| 10), 30),
        (
            "with an outage",
            some.down(|second| during((60..200).contains(&second), 100)),
            40,
        ),
        (
            "with flapping",
            some.down(|second| during(second < 200 && second % 20 < 10, 90)),
            40,
        ),
        ("half", SHORT.poison(|_| 50), MOST_CALLS),
        ("many bad hosts", some.failing_with(refused), MOST_CALLS),
        ("nothing else", IDLE.poison(|_| 100), MOST_CALLS),
    ] {
        let measures = scenario.measure(name, Policy::new);
        assert_eq!(measures.buried, 0, "{name}");
        assert!(measures.early_calls <= most && measures.calls <= MOST_CALLS, "{name}");
    }
}

#[test]
fn p16_healthy_messages_are_processed_when_poison_messages_fill_the_prefetch() {
    for (name, scenario) in [
        ("a long run", BUSY.every(10).poison(|number| during(number < 150, 100))),
        ("half", SHORT.poison(|_| 50)),
    ] {
        let wait = scenario.measure(name, Policy::new).wait;
        assert!(wait < Duration::from_mins(1), "{name}");
    }
}

/// The circuit breaker needs three failing messages to suspect an outage. Before that, it cannot tell the first two
/// from messages that always fail.
#[test]
fn an_outage_causes_two_dead_letters_when_messages_are_too_rare_to_open_the_circuit_in_time() {
    let slow = IDLE.every(120_000).down(|second| during(second < 7200, 100));
    assert_eq!(slow.measure("slow", Policy::new).buried, 2);
}

#[test]
fn a_full_circuit_breaker_keeps_the_failing_messages_that_it_already_tracks() {
    let mut circuit = Circuit::default();
    let limits = Policy::new().limits;
    let start = Instant::now();
    for id in 0..CAPACITY as u64 + 500 {
        circuit.failed(id, Symptom::Unclear, limits, start);
    }
    assert_eq!(circuit.remembered(), CAPACITY);
    let later = start + limits.proof_timeout;
    assert_eq!(circuit.failed(7, Symptom::Unclear, limits, later).1.attempts, 1);
}
