//! Deploys, stops and kills programs at random, and checks whom each worker owes messages. The oracle is each process's true
//! program. The rule only knows its name, which a program on another source may have too.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::*;
use crate::features::replicas::report::SILENT_AFTER;

/// The programs of a service, each with the versions that may follow each other. A web process belongs to the first.
const SERVICES: [&[&[&str]]; 6] = [
    &[&["a", "a x", "a y"], &["job/b", "job/b z"]],
    // An only handler is rewritten, beside a program with its type, or with every type.
    &[&["a:paid", "x:paid"], &["job/b:paid", "job/y:paid"], &["script/c:#"]],
    // The programs share a handler, which they may drop or widen.
    &[
        &["s a", "s a x", "s a:a,wider", "a"],
        &["job/s b", "job/s:s,wider b", "job/b"],
    ],
    &[&["s a", "s a x", "a"], &["job/s"]],
    &[&["a", "a:a,wider"], &["job/a b", "job/a:a,wider b"]],
    // Two programs have one name, but different sources.
    &[&["a", "a x"], &["job/b", "job/y"], &["job/pdf", "job/pdf z"]],
];

const DEPLOY_SECONDS: u64 = DEPLOY.as_secs();

/// One process. Times are in seconds.
#[derive(Debug)]
struct Life {
    program: usize,
    handlers: &'static str,
    is_web: bool,
    started: u64,
    /// When its routes first ran, as far as the rows showed at its start.
    routes_since: u64,
    /// When it ended, and whether it was stopped and not killed.
    ended: Option<(u64, bool)>,
    has_row: bool,
}

impl Life {
    fn is_on_pdfs(&self) -> bool {
        self.handlers.contains("pdf")
    }
}

#[derive(Debug, Default)]
struct World {
    #[expect(dead_code, reason = "a failure prints it")]
    seed: u64,
    now: u64,
    lives: Vec<Life>,
}

impl World {
    /// Starts a process, which removes the rows of those that were replaced long ago.
    fn start(&mut self, program: usize, handlers: &'static str, is_web: bool) {
        self.now += 1;
        let twins = self
            .lives
            .iter()
            .filter(|life| life.has_row && life.handlers == handlers);
        let routes_since = twins.map(|life| life.routes_since).min().unwrap_or(self.now);
        self.lives.push(Life {
            program,
            handlers,
            is_web,
            started: self.now,
            routes_since,
            ended: None,
            has_row: true,
        });
        let rows = self.rows();
        for (life, row) in self.lives.iter_mut().filter(|life| life.has_row).zip(&rows) {
            life.has_row = row.is_web() || row.silence < DEPLOY || !(row.is_replaced(&rows) || row.is_renamed(&rows));
        }
        self.assert_nobody_misses_a_message();
    }

    fn end(&mut self, index: usize, is_stopped: bool) {
        self.now += 1;
        self.lives[index].ended = Some((self.now, is_stopped));
        self.now += 1;
        self.assert_nobody_misses_a_message();
    }

    fn wait(&mut self, seconds: u64) {
        self.now += seconds;
        self.assert_nobody_misses_a_message();
    }

    /// Replaces the workers of these programs, either before or after their successors start.
    fn deploy(&mut self, versions: &[(usize, &'static str)], rng: &mut Rng) {
        let mut old = self.running_workers();
        old.retain(|index| {
            versions
                .iter()
                .any(|(program, _)| self.lives[*index].program == *program)
        });
        let is_rolling = rng.bool();
        if !is_rolling {
            for index in old.drain(..) {
                self.end(index, rng.bool());
            }
        }
        for (program, handlers) in versions {
            for _ in 0..rng.usize(1..=2) {
                self.start(*program, handlers, false);
            }
        }
        self.wait(rng.u64(..DEPLOY_SECONDS / 2));
        for index in old {
            self.end(index, rng.bool());
        }
    }

    fn running_workers(&self) -> Vec<usize> {
        let is_running = |index: &usize| !self.lives[*index].is_web && self.lives[*index].ended.is_none();
        (0..self.lives.len()).filter(is_running).collect()
    }

    fn silence(&self, life: &Life) -> u64 {
        life.ended.map_or(0, |(at, _)| self.now - at)
    }

    fn row(&self, index: usize) -> Process {
        let life = &self.lives[index];
        let silence = self.silence(life);
        let presence = match life.ended {
            Some((_, true)) => Stopped,
            _ if silence >= SILENT_AFTER.as_secs() => Silent,
            _ => Running,
        };
        let process = if life.is_web { web } else { worker };
        let mut process = process(life.handlers, presence, self.now - life.started, silence);
        process.id = index.try_into().unwrap_or_default();
        if life.is_on_pdfs() {
            process = on_pdfs(process);
        }
        let first = self.lives.iter().find(|other| other.program == life.program);
        process.report.program_since =
            first.map(|first| UNIX_EPOCH + Duration::from_secs(NOW - self.now + first.started));
        restarted(process, self.now - life.routes_since)
    }

    fn rows(&self) -> Vec<Process> {
        let indexes = (0..self.lives.len()).filter(|index| self.lives[*index].has_row);
        indexes.map(|index| self.row(index)).collect()
    }

    /// The routes along which a message goes that this worker takes.
    fn reached_by(&self, index: usize) -> BTreeSet<String> {
        let own = self.row(index);
        let mut reached = creditors(&own, &self.rows());
        reached.retain(|other| other.shares_a_source_with(&own));
        reached.push(own);
        reached.iter().flat_map(routes).collect()
    }

    /// Whether the handlers of `other` would lose a message that `own` did not keep for them.
    fn expects_messages(&self, own: &Life, other: &Life) -> bool {
        if own.is_on_pdfs() != other.is_on_pdfs() {
            return false;
        }
        if other.is_web {
            return other.ended.is_none() && other.routes_since > own.routes_since;
        }
        let silence = self.silence(other);
        let may_restart = matches!(other.ended, Some((_, false))) && silence < DEPLOY_SECONDS;
        let mut program = self
            .lives
            .iter()
            .filter(|life| !life.is_web && life.program == other.program);
        may_restart || program.all(|life| self.silence(life) >= silence)
    }

    fn assert_nobody_misses_a_message(&self) {
        for index in self.running_workers() {
            let own = &self.lives[index];
            let reached = self.reached_by(index);
            for other in self.lives.iter().filter(|other| self.expects_messages(own, other)) {
                let expected = routes(&worker(other.handlers, Running, 0, 0));
                let missed = expected.difference(&reached).next();
                assert_eq!(missed, None, "worker {index} in {self:?}");
            }
        }
    }
}

fn routes(process: &Process) -> BTreeSet<String> {
    let mut routes = BTreeSet::new();
    for handler in process.consumers.iter().flat_map(|consumer| &consumer.handlers) {
        let patterns = handler.patterns.iter();
        routes.extend(patterns.map(|pattern| format!("{}:{pattern}", handler.consumer)));
    }
    routes
}

#[test]
fn p19_under_random_deploys_no_handler_misses_a_message_and_a_removed_one_is_not_owed_for_ever() {
    for seed in 0..3000 {
        let mut rng = Rng::with_seed(seed);
        let programs = SERVICES[rng.usize(..SERVICES.len())];
        let version =
            |rng: &mut Rng, program: usize| (program, programs[program][rng.usize(..programs[program].len())]);
        let mut world = World {
            seed,
            ..World::default()
        };

        // A new program with all of another's routes looks like its new name, until that one has started again.
        for program in (0..programs.len()).chain(0..programs.len()) {
            world.deploy(&[version(&mut rng, program)], &mut rng);
        }
        for _ in 0..12 {
            let running = world.running_workers();
            let program = rng.usize(..programs.len());
            match rng.usize(..6) {
                0 | 1 => world.deploy(&[version(&mut rng, program)], &mut rng),
                2 => world.deploy(&[version(&mut rng, 1), version(&mut rng, 0)], &mut rng),
                3 => world.start(0, version(&mut rng, 0).1, true),
                _ if running.is_empty() => {}
                _ => world.end(running[rng.usize(..running.len())], rng.bool()),
            }
            world.wait([0, 20, 300, 700][rng.usize(..4)]);
        }

        // End with one version of each program, and without a web process.
        let last: Vec<_> = (0..programs.len()).map(|program| version(&mut rng, program)).collect();
        world.deploy(&last, &mut rng);
        world.lives.retain(|life| !life.is_web);
        world.wait(DEPLOY_SECONDS);
        let running = world.running_workers();
        for index in &running {
            let mut rows: Vec<Process> = running.iter().map(|other| world.row(*other)).collect();
            rows.retain(|other| other.shares_a_source_with(&world.row(*index)));
            let expected: BTreeSet<String> = rows.iter().flat_map(routes).collect();
            assert_eq!(world.reached_by(*index), expected, "worker {index} in {world:?}");
        }
    }
}
