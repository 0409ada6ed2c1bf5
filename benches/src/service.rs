//! Measures a service that drains a backlog from NATS into PostgreSQL, against a hand-written loop.

mod by_hand;
mod nats;
mod rows;

use anyhow::Result;
use idem_consume::{Consumer, Id, Order};
use sqlx::PgPool;

use self::nats::Nats;
use self::rows::{Contender, Keys, ROWS, Row};
use crate::database::{Pool, Scratch, Setup};
use crate::draining::work::{ACCOUNTS, Audit, Payment, Work, create_tables};
use crate::draining::{CONNECTIONS, Line, RESERVE, clock, compare, connect, is_chosen, scaled, serve_with};

const ZIPF_KEYS: u16 = 10_000;

/// The words that select rows and contenders.
pub(crate) fn words() -> impl Iterator<Item = &'static str> {
    row_words().chain(contender_words())
}

fn row_words() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.word)
}

fn contender_words() -> impl Iterator<Item = &'static str> {
    let contenders = ROWS.iter().flat_map(|row| row.contenders);
    contenders.map(|contender| contender.word)
}

pub(crate) async fn run(scratch: &Scratch, chosen: &[String]) -> Result<()> {
    let Pool::Postgres(admin) = &scratch.pool else {
        return Ok(());
    };
    create_tables(admin).await?;
    let nats = Box::pin(Nats::start()).await?;
    for row in ROWS.iter().filter(|row| is_chosen(row.word, row_words(), chosen)) {
        let (lines, entrants) = enter(scratch, row, chosen).await?;
        let title = format!("service {}: {}", row.word, row.title);
        let rival = if row.redelivers { "a fresh backlog" } else { "plain" };
        compare(&title, &[rival], &lines, async |round, index| {
            let messages = lines[index].messages;
            Box::pin(entrants[index].turn(admin, &nats, round, messages)).await
        })
        .await?;
        for entrant in entrants {
            entrant.pool.close().await;
        }
    }
    Ok(())
}

/// A contender in one row. It keeps its pool for all rounds, and shares it with no other contender.
struct Entrant {
    row: &'static Row,
    contender: &'static Contender,
    is_redelivered: bool,
    pool: PgPool,
}

/// The row's hand-written loop and its chosen contenders, each with its line in the table.
async fn enter(scratch: &Scratch, row: &'static Row, chosen: &[String]) -> Result<(Vec<Line>, Vec<Entrant>)> {
    let mut lines = Vec::<Line>::new();
    let mut entrants = Vec::new();
    for contender in row.contenders {
        let Contender { word, routes, .. } = *contender;
        if routes.is_some() && !is_chosen(word, contender_words(), chosen) {
            continue;
        }
        let setup = Setup {
            delay: row.delay,
            ..Setup::of(CONNECTIONS + routes.map_or(0, |_| RESERVE))
        };
        for is_redelivered in [false, true] {
            let (name, rival) = match (row.redelivers, is_redelivered) {
                (false, false) => (word.to_owned(), lines.iter().position(|line| line.name == "plain")),
                (false, true) => continue,
                (true, false) => (word.to_owned(), None),
                (true, true) => (format!("{word}, redelivered"), Some(lines.len() - 1)),
            };
            let messages = scaled(contender.messages)?;
            let rivals = vec![rival];
            lines.push(Line { name, messages, rivals });
            entrants.push(Entrant {
                row,
                contender,
                is_redelivered,
                pool: connect(scratch, setup).await?,
            });
        }
    }
    Ok((lines, entrants))
}

impl Entrant {
    /// Drains a new backlog, checks its effects, and returns the seconds that it took.
    async fn turn(&self, admin: &PgPool, nats: &Nats, round: u32, messages: u32) -> Result<f64> {
        let work = self.row.work;
        let is_ordered = work == Work::Typical && !self.contender.waives_order;
        let payments = payments(self.row.keys, round, messages);
        let backlog = nats.publish(&payments).await?;
        if self.is_redelivered {
            backlog.deliver_and_reject().await?;
        }
        let audit = Audit::begin(admin).await?;
        clock::reset(messages);
        let committed = clock::until_committed(admin, messages);
        let seconds = if let Some(routes) = self.contender.routes {
            let order = if is_ordered {
                Order::Field("/account")
            } else {
                Order::Any
            };
            let consumer = Consumer::new("bench", backlog.broker(), Id::Producer)
                .order(order)
                .wait_at_broker();
            serve_with(&self.pool, routes(consumer), self.contender.settings, committed).await?
        } else {
            let drained = by_hand::drain(&self.pool, &backlog, work, is_ordered);
            tokio::try_join!(committed, drained)?.0
        };
        audit.check(work, &payments).await?;
        if is_ordered {
            audit.check_order().await?;
        }
        backlog.remove().await?;
        Ok(seconds)
    }
}

/// The messages of a backlog. All contenders of a round get the same sequence of keys.
fn payments(keys: Keys, round: u32, messages: u32) -> Vec<Payment> {
    let mut random = fastrand::Rng::with_seed(round.into());
    let mut total = 0.0;
    let mut bounds = Vec::new();
    for rank in 1..=ZIPF_KEYS {
        total += 1.0 / f64::from(rank);
        bounds.push((total, i32::from(rank)));
    }
    let payment = |number| {
        let account = match keys {
            Keys::Even => random.i32(0..ACCOUNTS),
            Keys::Zipf => {
                let point = random.f64() * total;
                bounds[bounds.partition_point(|(bound, _)| *bound < point)].1
            }
            Keys::One => 1,
        };
        Payment { number, account }
    };
    (0..).take(messages as usize).map(payment).collect()
}
