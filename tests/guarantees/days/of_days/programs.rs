//! Random programs of deliveries and of everything that anyone may do to days: a processed message does not run again
//! unless somebody has restored its day empty, and whoever maintains the days has one for today.

use std::collections::{BTreeMap, BTreeSet};

use fastrand::Rng;
use idem::Pruner;
use idem::message::Day;
use idem::retention::Windows;

use super::*;

#[derive(Debug, Clone, Copy)]
enum Op {
    /// A message of the day this many days after the first.
    Deliver {
        message: u8,
        day: i64,
    },
    /// Changes the database's clock by some days. It may go back.
    Pass(i64),
    Create,
    Prune,
    /// Drops a day manually, this many days from today.
    DropDay(i64),
    DetachDay(i64),
    CreateAgain(i64),
}

fn program(rng: &mut Rng) -> Vec<Op> {
    let ops = 0..rng.usize(5..16);
    ops.map(|_| match rng.u8(0..14) {
        0..=5 => {
            let message = rng.u8(0..5);
            // Each message has its own day.
            Op::Deliver {
                message,
                day: i64::from(message) - 2,
            }
        }
        6 | 7 => Op::Pass([1, 1, 2, 5, 40, -40][rng.usize(0..6)]),
        8 | 9 => Op::Create,
        10 => Op::Prune,
        11 => Op::DropDay(rng.i64(-2..3)),
        12 => Op::DetachDay(rng.i64(-2..3)),
        _ => Op::CreateAgain(rng.i64(-2..1)),
    })
    .collect()
}

#[allow(clippy::too_many_lines, reason = "an arm for each operation")]
async fn fault(program: &[Op]) -> Option<String> {
    let clocked = Clocked::with_days("2126-11-30", 3, 2, 1).await;
    let of_day = |day: i64| {
        let days: i64 = clocked
            .start
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_secs()
            .try_into()
            .unwrap();
        Day::of_unix(days + day * 86_400).unwrap()
    };
    let mut today = 0;
    let mut processed = BTreeMap::<u8, i64>::new();
    // Days that were restored empty.
    let mut empty = BTreeSet::new();
    let mut is_disturbed = false;
    for (index, op) in program.iter().enumerate() {
        let wrong = |what: String| Some(format!("{index}, {op:?}: {what}"));
        match *op {
            Op::Deliver { message, day } => {
                let event = clocked.event(message.to_string(), day);
                let outcome = event.deliver(Way::Once, clocked.pool(), Body::Succeeds).await;
                match outcome {
                    Ok(Outcome::Processed(_)) => {
                        if processed.insert(message, day).is_some() && !empty.remove(&(message, day)) {
                            return wrong("it runs again".to_owned());
                        }
                    }
                    Ok(Outcome::Duplicate) if processed.contains_key(&message) => {}
                    Err(Fail::Delivery(Error::Expired { .. })) if day < today => {}
                    Err(Fail::Delivery(Error::TooFarAhead { .. })) if day > today + 1 => {}
                    Err(Fail::Delivery(Error::NoDay { .. })) => {}
                    other => return wrong(format!("{other:?}")),
                }
            }
            Op::Pass(days) => {
                clocked
                    .run(format!("UPDATE clock SET time = time + interval '{days} days'"))
                    .await;
                today += days;
                is_disturbed |= days.abs() > 5;
            }
            Op::Create => drop(clocked.days(3).ahead(2).create().await.unwrap()),
            Op::Prune => {
                let windows = Windows::new().default_window(3 * A_DAY);
                let pruner = Pruner::new(clocked.pool()).windows(windows).days_ahead(2);
                pruner.run_once().await.unwrap();
            }
            Op::DropDay(day) | Op::DetachDay(day) => {
                let name = format!(
                    "processed_messages_{}",
                    of_day(today + day).to_string().replace('-', "_")
                );
                if !clocked
                    .list()
                    .await
                    .iter()
                    .any(|day| day.table == name && day.is_attached)
                {
                    continue;
                }
                is_disturbed = true;
                clocked
                    .run(match op {
                        Op::DropDay(_) => format!("DROP TABLE {name}"),
                        _ => {
                            format!("ALTER TABLE processed_messages_by_day DETACH PARTITION {name}")
                        }
                    })
                    .await;
            }
            Op::CreateAgain(day) => {
                let from = of_day(today + day);
                clocked.days(3).ahead(2).create_again(from).await.unwrap();
                let back = processed.iter().filter(|(_, of)| **of >= today + day);
                empty.extend(back.map(|(message, day)| (*message, *day)));
                let event = clocked.event(format!("probe {index}"), today);
                let outcome = event.deliver(Way::Once, clocked.pool(), Body::Succeeds).await;
                if !matches!(outcome, Ok(Outcome::Processed(_))) {
                    return wrong(format!("a message of today: {outcome:?}"));
                }
            }
        }
        if matches!(op, Op::Create | Op::Prune) && !is_disturbed {
            let event = clocked.event(format!("probe {index}"), today);
            let outcome = event.deliver(Way::Once, clocked.pool(), Body::Succeeds).await;
            if !matches!(outcome, Ok(Outcome::Processed(_))) {
                return wrong(format!("a message of today: {outcome:?}"));
            }
        }
    }
    None
}

#[tokio::test]
async fn p12_random_partition_operations_never_make_a_processed_message_run_again() {
    let seeds = match std::env::var("IDEM_TEST_SEED") {
        Ok(seed) => vec![seed.parse().unwrap()],
        Err(_) => (0..60).collect::<Vec<u64>>(),
    };
    for seed in seeds {
        let mut program = program(&mut Rng::with_seed(seed));
        let Some(mut last) = fault(&program).await else {
            continue;
        };
        let mut index = 0;
        while index < program.len() {
            let mut smaller = program.clone();
            smaller.remove(index);
            match fault(&smaller).await {
                Some(fault) => (program, last) = (smaller, fault),
                None => index += 1,
            }
        }
        panic!("IDEM_TEST_SEED={seed}: {last}\n{program:#?}");
    }
}
