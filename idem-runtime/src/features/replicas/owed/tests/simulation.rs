//! Starts, stops and kills two programs and a web process at random, and checks whom each worker owes messages.

use std::collections::BTreeSet;

use super::*;
use crate::features::replicas::report::SILENT_AFTER;

/// The handlers of each version of two programs. The web process belongs to the first.
const PROGRAMS: [&[&str]; 2] = [&["a", "ax", "ay"], &["b", "bz"]];

/// One process. Times are in seconds.
struct Life {
    handlers: &'static str,
    is_web: bool,
    started: u64,
    /// When it ended, and whether it was stopped and not killed.
    ended: Option<(u64, bool)>,
}

#[derive(Default)]
struct World {
    now: u64,
    lives: Vec<Life>,
}

impl World {
    fn start(&mut self, handlers: &'static str, is_web: bool) {
        self.now += 1;
        self.lives.push(Life {
            handlers,
            is_web,
            started: self.now,
            ended: None,
        });
    }

    fn end(&mut self, index: usize, is_stopped: bool) {
        self.now += 1;
        self.lives[index].ended.get_or_insert((self.now, is_stopped));
    }

    fn first_start(&self, handlers: &str) -> u64 {
        let first = self.lives.iter().find(|life| life.handlers == handlers);
        first.map_or(u64::MAX, |life| life.started)
    }

    fn silence(&self, life: &Life) -> u64 {
        life.ended.map_or(0, |(at, _)| self.now - at)
    }

    fn row(&self, life: &Life) -> Process {
        let silence = self.silence(life);
        let presence = match life.ended {
            Some((_, true)) => Stopped,
            _ if silence >= SILENT_AFTER.as_secs() => Silent,
            _ => Running,
        };
        let process = if life.is_web { web } else { worker };
        let process = process(life.handlers, presence, self.now - life.started, silence);
        restarted(process, self.now - self.first_start(life.handlers))
    }

    /// The handlers that get a message which this worker takes.
    fn reached_by(&self, index: usize) -> BTreeSet<char> {
        let all = numbered(self.lives.iter().map(|life| self.row(life)).collect());
        let mut reached = creditors(&all[index], &all);
        reached.push(all[index].clone());
        let consumers = reached.iter().flat_map(|process| &process.consumers);
        let handlers = consumers.flat_map(|consumer| &consumer.handlers);
        handlers.flat_map(|handler| handler.consumer.chars()).collect()
    }

    /// Whether the handlers of `other` would lose a message that `own` did not keep for them.
    fn expects_messages(&self, own: &Life, other: &Life) -> bool {
        if other.is_web {
            return other.ended.is_none() && self.first_start(other.handlers) > self.first_start(own.handlers);
        }
        let silence = self.silence(other);
        let may_restart = matches!(other.ended, Some((_, false))) && silence < DEPLOY.as_secs();
        let is_of_its_program = |life: &&Life| !life.is_web && life.handlers[..1] == other.handlers[..1];
        let mut program = self.lives.iter().filter(is_of_its_program);
        may_restart || program.all(|life| self.silence(life) >= silence)
    }

    fn assert_nobody_misses_a_message(&self, seed: u64) {
        for (index, own) in self.lives.iter().enumerate() {
            if own.is_web || own.ended.is_some() {
                continue;
            }
            let reached = self.reached_by(index);
            for other in self.lives.iter().filter(|other| self.expects_messages(own, other)) {
                let missed = other.handlers.chars().find(|handler| !reached.contains(handler));
                assert_eq!(missed, None, "seed {seed}: worker {index} at {}", self.now);
            }
        }
    }
}

#[test]
fn p19_under_random_deploys_no_handler_misses_a_message_and_a_removed_one_is_not_owed_for_ever() {
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut world = World::default();
        let version = |rng: &mut fastrand::Rng, program: usize| PROGRAMS[program][rng.usize(..PROGRAMS[program].len())];
        for _ in 0..20 {
            match rng.usize(..7) {
                program @ (0 | 1) => world.start(version(&mut rng, program), false),
                2 => world.start(version(&mut rng, 0), true),
                _ if world.lives.is_empty() => {}
                _ => world.end(rng.usize(..world.lives.len()), rng.bool()),
            }
            world.now += [0, 20, 300, 700][rng.usize(..4)];
            world.assert_nobody_misses_a_message(seed);
        }

        // End with one version of each program, beside a web process that is no newer.
        for index in 0..world.lives.len() {
            world.end(index, rng.bool());
        }
        let last = [version(&mut rng, 0), version(&mut rng, 1)];
        world.start(last[0], false);
        world.start(last[1], false);
        let web = version(&mut rng, 0);
        let is_older = world.first_start(web) < world.first_start(last[0]);
        world.start(if is_older { web } else { last[0] }, true);
        world.now += DEPLOY.as_secs();
        let expected = last.concat().chars().collect();
        assert_eq!(world.reached_by(world.lives.len() - 3), expected, "seed {seed}");
    }
}
