//! The tests of one database, included in its module.

use super::world::World;
use crate::program::{Program, Via};

/// How a program fails, if it fails like the first time. It runs several times, because a fault may depend on timing.
async fn fails_alike(program: &Program, via: Via, first: &str, world: &mut World) -> Option<String> {
    for _ in 0..3 {
        if let Err(fault) = Box::pin(world.run(program, via)).await {
            // It may have left anything behind.
            *world = World::new().await;
            if is_alike(&fault, first) {
                return Some(fault);
            }
        }
    }
    None
}

/// Equal except for numbers, times and quoted text.
fn is_alike(one: &str, other: &str) -> bool {
    let kind = |fault: &str| -> String {
        let what = fault.split_once(": ").map_or(fault, |(_, what)| what);
        let what = what.split('"').next().unwrap_or_default();
        what.chars().filter(|c| c.is_alphabetic()).collect()
    };
    kind(one) == kind(other)
}

#[tokio::test]
async fn p1_to_p6_delivery_guarantees_hold_for_randomly_generated_handlers() {
    run_all(Via::Pool, 300).await;
}

#[tokio::test]
async fn p1_to_p6_delivery_guarantees_hold_for_randomly_generated_handlers_on_a_worker() {
    run_all(Via::Worker, 60).await;
}

async fn run_all(via: Via, fixed: u64) {
    let mut world = World::new().await;
    let mut faults = 0;
    for (number, seed) in crate::seeds(fixed).into_iter().enumerate() {
        let program = crate::generate::program(seed, super::ABILITIES);
        let Err(fault) = Box::pin(world.run(&program, via)).await else {
            continue;
        };
        eprintln!("\nIDEM_TEST_SEED={seed}, after {number} programs: {fault}");
        world = World::new().await;
        let fails = async |program: &Program| fails_alike(program, via, &fault, &mut world).await;
        let (smallest, last) = crate::smallest(program, fails).await;
        eprintln!("The least that fails so: {}", last.unwrap_or(fault));
        for op in smallest {
            eprintln!("    {op:?}");
        }
        faults += 1;
        if faults == crate::variable("IDEM_TEST_FAULTS").unwrap_or(1) {
            break;
        }
    }
    assert_eq!(faults, 0, "programs that fail");
}
