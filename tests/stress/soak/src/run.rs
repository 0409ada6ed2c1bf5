//! One run: harm for a while, then rest, then the verdict.

mod acts;
mod rest;
mod stage;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::broker::{Broker, Producer};
use crate::check::{Effects, Expected, Verdict};
use crate::database::Database;
use crate::message::LINEUP;
use crate::options::Options;
use crate::plan::{self, Harm, Plan, Targets};
use crate::producer;
use crate::proxy::Seen;
use crate::report::Report;
use crate::tally::Tally;
use crate::wire::Moment;
use acts::DROP_AT_BEGIN;
use stage::{News, Stage, Who};

/// How often a run reports its progress.
const PROGRESS: Duration = Duration::from_secs(10);

/// The minimum time to wait for harm that did not happen in its time.
const MORE_TIME: Duration = Duration::from_secs(30);

/// Runs it. An error means that the run could not be done; its findings are in the report.
pub(crate) async fn run(options: &Options) -> anyhow::Result<Report> {
    let mut run = Run {
        stage: Stage::set(options).await?,
        options: options.clone(),
        tally: Tally::default(),
        wedged: Vec::new(),
        acts: JoinSet::new(),
        to_hurry: Vec::new(),
        looked: Instant::now(),
        began: Instant::now(),
        told: Instant::now(),
    };
    let report = Box::pin(run.play()).await;
    run.stage.clear().await;
    report
}

struct Run {
    options: Options,
    stage: Stage,
    tally: Tally,
    wedged: Vec<String>,
    /// Harm that takes a while.
    acts: JoinSet<()>,
    /// Workers with a delivery that waits for BEGIN and should be dropped there.
    to_hurry: Vec<usize>,
    /// When the server was last checked.
    looked: Instant,
    began: Instant,
    /// When the progress was last reported.
    told: Instant,
}

impl Run {
    async fn play(&mut self) -> anyhow::Result<Report> {
        self.began = Instant::now();
        let shared = Arc::clone(&self.stage.shared);
        let order = self.stage.order.clone();
        let through_proxy = producer::Order {
            url: self.stage.producer_url.clone(),
            ..order.clone()
        };
        let state = Arc::clone(&shared);
        let producer = tokio::spawn(async move { producer::produce(through_proxy, &state).await });

        let time = Duration::from_secs(self.options.seconds);
        self.do_harm(time, || producer.is_finished()).await;
        shared.is_over.store(true, Ordering::SeqCst);
        let time = self.began.elapsed();
        let rest = Instant::now();
        self.tell_progress("and peace");
        self.make_peace().await;
        self.wait("the producer ended", || producer.is_finished()).await;
        let queue = Producer::connect(&order.url, &order.queue).await?;
        self.drain(&queue).await;
        // Checks that the workers still work after the harm.
        let first = shared.published.load(Ordering::SeqCst);
        let lineup = match self.options.broker {
            Broker::Rabbitmq => LINEUP,
            // It would wait for seconds after each crash.
            Broker::Nats => 0..0,
        };
        let probe: Vec<i64> = lineup.clone().chain(first..first + 50).collect();
        producer::publish(&order, &probe, &shared).await;
        shared.published.store(first + 50, Ordering::SeqCst);
        self.drain(&queue).await;
        let drain = rest.elapsed();
        self.look_for_open_transactions().await;
        self.finish_workers().await;
        self.look_at_the_queue(&queue).await;
        queue.remove().await?;

        let published = shared.published.load(Ordering::SeqCst);
        let expected = Expected::of(self.options.mix, lineup.start..published);
        let effects = Effects::read(&self.stage.store).await?;
        let books = self.stage.provider.close_books().await?;
        let mut verdict = Verdict::of(&expected, &effects);
        let calls = verdict.judge_charges(&expected, &effects, &books, &self.tally.watched);
        if self.options.database == Database::Postgres && self.tally.claims_deadlocked > 0 {
            let count = self.tally.claims_deadlocked;
            self.tally
                .unexpected
                .push(format!("{count} deadlocks among claims, which are sorted to have none"));
        }
        Ok(Report {
            database: self.options.database.name(),
            broker: self.options.broker.name(),
            seed: self.options.mix.seed,
            consumers: self.options.consumers,
            time,
            drain,
            messages: published - lineup.start,
            poison: expected.poison_by_kind(),
            letters: effects.letters_by_error(),
            duplicates: shared.duplicates.load(Ordering::SeqCst),
            again: shared.again.load(Ordering::SeqCst),
            old_claims_left: effects.old,
            calls,
            verdict,
            wedged: std::mem::take(&mut self.wedged),
            missing: self.missing(),
            tally: std::mem::take(&mut self.tally),
            command: self.options.command(),
        })
    }

    fn plan(&self) -> Plan {
        Plan::new(self.targets(), self.options.mix.seed, self.options.every)
    }

    fn targets(&self) -> Targets {
        Targets {
            database: self.options.database,
            disk: !self.options.without_full_disk,
        }
    }

    /// Does harm for the requested time. What has not happened by then is repeated, for at most as long again.
    async fn do_harm(&mut self, time: Duration, is_done: impl Fn() -> bool) {
        let mut plan = self.plan();
        let end = self.began + time;
        while Instant::now() < end && !is_done() {
            self.step().await;
            while let Some((harm, victim)) = plan.due(self.tally.deliveries) {
                self.act(harm, victim).await;
            }
        }
        if self.stage.places.is_empty() {
            return;
        }
        let mut next = end;
        while Instant::now() < end + time.max(MORE_TIME) && !is_done() && !self.missing().is_empty() {
            self.step().await;
            if Instant::now() >= next {
                next = Instant::now() + Duration::from_secs(2);
                for (harm, victim) in plan.again(&self.missing()) {
                    self.act(harm, victim).await;
                }
            }
        }
    }

    /// Waits briefly or until something happens, and looks after the workers and the server.
    async fn step(&mut self) {
        tokio::select! {
            Some(news) = self.stage.news.recv() => {
                self.note(news);
                // Takes whatever else has arrived meanwhile.
                while let Ok(news) = self.stage.news.try_recv() {
                    self.note(news);
                }
            }
            Some(_) = self.acts.join_next() => {}
            () = sleep(Duration::from_millis(20)) => {}
        }
        for place in &mut self.stage.places {
            if let Err(error) = place.tend() {
                self.tally.unexpected.push(error.to_string());
            }
        }
        for place in std::mem::take(&mut self.to_hurry) {
            self.stage.places[place].tell("hurry").await;
        }
        if self.looked.elapsed() > Duration::from_millis(500) {
            self.looked = Instant::now();
            self.look_after_server();
        }
        if self.told.elapsed() > PROGRESS {
            self.told = Instant::now();
            self.tell_progress("");
        }
    }

    fn tell_progress(&self, what: &str) {
        eprintln!(
            "{:>5} s: {} deliveries, {} faults, {} unexpected {what}",
            self.began.elapsed().as_secs(),
            self.tally.deliveries,
            self.tally.harm.total(),
            self.tally.unexpected.len(),
        );
    }

    fn note(&mut self, news: News) {
        match news {
            News::Line(line) => {
                self.stage.places[line.place].hear(&line.text);
                self.tally.watched.hear(line.place, &line.text);
                self.tally.note(&line.text);
            }
            News::Harm(name, count) => self.tally.harm.add(name, count),
            News::Mishap(name) => self.tally.mishaps.add(name, 1),
            News::Unexpected(what) => self.tally.unexpected.push(what),
            News::Seen(who, seen) => self.note_seen(who, seen),
        }
    }

    fn note_seen(&mut self, who: Who, seen: Seen) {
        match seen {
            Seen::Done(DROP_AT_BEGIN, Moment::Begin) => {
                if let Who::Database(place) = who {
                    self.to_hurry.push(place);
                }
            }
            Seen::Done(trick, moment) => self.tally.harm.add(Harm::Trick(trick, moment).name(), 1),
            Seen::GaveUp(Moment::Begin) => self.tally.harm.add(Harm::DropAtBegin.name(), 1),
            Seen::GaveUp(_) => self.tally.mishaps.add("gave up while the answer was late", 1),
            Seen::Cut => {
                let harm = match who {
                    Who::Database(_) => Harm::CutDatabase,
                    Who::Broker => Harm::CutBroker,
                    Who::Producer => Harm::CutProducer,
                };
                self.tally.harm.add(harm.name(), 1);
            }
            Seen::Error(moment, code) => {
                if moment == Some(Moment::Claims) && code == "40P01" {
                    self.tally.claims_deadlocked += 1;
                }
                let at = moment.map_or("elsewhere", Moment::name);
                self.tally.answers.add(format!("{code} at {at}"), 1);
            }
        }
    }

    /// The kinds of harm in the plan that have not happened, and the groups that have not formed to meet it.
    fn missing(&self) -> Vec<String> {
        let mut names = plan::names(self.targets());
        names.retain(|name| self.tally.harm.of(name) == 0);
        names.extend(self.tally.groups.missing());
        names
    }
}
