//! Runs a program on its own database, and compares the result with the model. This module and those it uses are
//! compiled once for each database; the enclosing module defines the differences.

use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use idem_tests::Fixture;
use sqlx::{Connection, Pool};
use tokio::time::{sleep, timeout};

use super::caller::Delivered;
use super::{self as db, Db};
use crate::generate::MESSAGES;
use crate::model::{Model, Rows};
use crate::program::*;

/// How long an operation may take. Anything longer counts as hanging.
const BOUND: Duration = Duration::from_secs(20);

/// The connections of a program's pool: few, so an operation meets a connection that another one has used.
const CONNECTIONS: u32 = 2;

/// A database for programs, one after the other.
pub(crate) struct World {
    pub(super) fixture: Fixture<Db>,
    /// Sees what is committed, and does what others do concurrently.
    pub(super) others: Pool<Db>,
    /// The state of an unused connection.
    clean: String,
    programs: i64,
}

impl World {
    pub(crate) async fn new() -> Self {
        let fixture = Fixture::new().await;
        let others = fixture.options(4);
        let others = others.connect_with(db::options(&fixture.url)).await;
        let others = others.expect("a database");
        idem::migrate(&others).await.expect("the table of claims");
        let tables = sqlx::raw_sql(db::TABLES).execute(&others).await;
        tables.expect("the tables of the programs");
        let mut conn = others.acquire().await.expect("a connection");
        let clean = db::state(&mut conn, 0).await.expect("its state");
        drop(conn);
        Self {
            fixture,
            others,
            clean,
            programs: 0,
        }
    }

    /// Runs a program and compares with the model after each operation. Any difference is the error.
    pub(crate) async fn run(&mut self, program: &Program, via: Via) -> Result<(), String> {
        self.programs += 1;
        let pool = self.fixture.options(CONNECTIONS);
        let pool = pool.acquire_timeout(BOUND / 2);
        let pool = pool.connect_with(db::options(&self.fixture.url)).await;
        let of_worker = self
            .fixture
            .options(1)
            .connect_lazy_with(db::options(&self.fixture.url));
        let run = Run {
            worker: if via == Via::Worker {
                Some(idem::Worker::new(&of_worker).into())
            } else {
                None
            },
            world: self,
            number: self.programs,
            pool: pool.map_err(|error| format!("a new pool: {error}"))?,
            model: Mutex::default(),
        };
        for (index, op) in program.iter().enumerate() {
            let op = timeout(BOUND, Box::pin(run.op(op))).await;
            op.map_err(|_| format!("operation {index} is wedged"))?;
            run.check()
                .await
                .map_err(|fault| format!("after operation {index}: {fault}"))?;
        }
        run.redeliver().await?;
        run.check()
            .await
            .map_err(|fault| format!("after the redeliveries: {fault}"))?;
        let closed = timeout(BOUND, run.pool.close()).await;
        closed.map_err(|_| "the pool does not close".to_owned())
    }
}

/// One run of one program.
pub(super) struct Run<'w> {
    pub(super) world: &'w World,
    pub(super) number: i64,
    pub(super) pool: Pool<Db>,
    /// Has its own pool, so that it keeps its connection while the other is checked.
    pub(super) worker: Option<tokio::sync::Mutex<idem::Worker<Db>>>,
    model: Mutex<Model>,
}

impl Run<'_> {
    pub(super) fn model(&self) -> MutexGuard<'_, Model> {
        self.model.lock().expect("no panic beside the bodies'")
    }

    pub(super) fn key(&self, message: u8) -> String {
        format!("{}-{message}", self.number)
    }

    /// Delivers each message normally until it is done.
    async fn redeliver(&self) -> Result<(), String> {
        let body = Body {
            acts: vec![Act::Write, Act::Write],
            careless: false,
            end: BodyEnd::Succeeds,
        };
        for message in 0..MESSAGES {
            let delivery = Delivery {
                message,
                form: Form::Handler,
                body: body.clone(),
                cancel: None,
            };
            let mut tries = 0;
            loop {
                let delivered = timeout(BOUND, self.deliver_alone(&delivery)).await;
                match delivered {
                    Ok(Delivered::Ok) => break,
                    Ok(_) if tries < 3 => sleep(Duration::from_millis(20)).await,
                    Ok(_) => return Err(format!("message {message} is never done")),
                    Err(_) => return Err(format!("the redelivery of {message} is wedged")),
                }
                tries += 1;
            }
        }
        Ok(())
    }

    /// Checks that the effects match the model, and that the pool is as new.
    async fn check(&self) -> Result<(), String> {
        let checked = timeout(BOUND, async {
            let rows: Vec<(i64, i64)> = sqlx::query_as(db::WRITTEN)
                .bind(self.number)
                .fetch_all(&self.world.others)
                .await
                .map_err(|error| format!("the observer: {error}"))?;
            let mut counted = Rows::new();
            for (attempt, part) in rows {
                let number = |number| usize::try_from(number).expect("one of ours");
                *counted.entry((number(attempt), number(part))).or_default() += 1;
            }
            self.model().check(&counted)?;
            self.check_pool().await
        });
        checked
            .await
            .map_err(|_| "what was written cannot be read".to_owned())?
    }

    /// Checks that every connection of the pool is in step and in no transaction, and that its session is unchanged.
    async fn check_pool(&self) -> Result<(), String> {
        let mut held = Vec::new();
        for number in 1..=CONNECTIONS {
            let conn = self.pool.acquire().await;
            let mut conn = conn.map_err(|error| format!("the pool has lost a place: {error}"))?;
            let state = db::state(&mut conn, number).await;
            let state = state.map_err(|error| format!("a connection of the pool: {error}"))?;
            if state != self.world.clean {
                return Err(format!(
                    "a connection of the pool is {state:?} instead of {:?}",
                    self.world.clean
                ));
            }
            if conn.is_in_transaction() {
                return Err("sqlx takes a connection of the pool for one in a transaction".into());
            }
            held.push(conn);
        }
        Ok(())
    }
}
