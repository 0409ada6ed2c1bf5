pub(super) use std::time::Duration;

pub(super) use idem::effects::{Effect, EffectKey, Ledger, Provider, Settled};
pub(super) use idem::{Delivery, Error, Outcome, Received, idempotent};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Executor as _, Pool};

pub(super) use self::Column::*;
pub(super) use self::End::*;
pub(super) use super::{Db, WIRE};
pub(super) use crate::bank::{Bank, Step};

pub(super) type Conn = <Db as sqlx::Database>::Connection;

/// Long enough that only [`World::pass`] ends it.
pub(super) const LEASE: Duration = Duration::from_mins(10);
pub(super) const DAY: Duration = Duration::from_hours(24);
pub(super) const KEYED: Provider = Provider::keyed(DAY).lease(LEASE).timeout(LEASE);
pub(super) const ONCE: Provider = Provider::once().lease(LEASE).timeout(LEASE);

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Column {
    Keyed,
    KeyedWithFind,
    Once,
    OnceWithFind,
}

/// The body records its charge, and then runs this statement.
pub(super) async fn receipt(tx: &mut Conn, charge: usize, then: &str) -> sqlx::Result<usize> {
    tx.execute(AssertSqlSafe(format!("INSERT INTO receipts VALUES ({charge}); {then}")))
        .await?;
    Ok(charge)
}

pub(super) const SUCCEED: &str = "SELECT 1";
/// The body is then held up, like a delayed call.
pub(super) const STALL: &str = "SELECT 2";
pub(super) const FAIL: &str = "INSERT INTO receipts VALUES (NULL)";

macro_rules! handlers {
    ($($name:ident $provider:ident $($find:ident)?;)*) => {$(
        #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
        pub(super) async fn $name(
            #[tx] tx: &mut Conn,
            id: &str,
            (bank, amount, then): (&Bank, u32, &str),
            #[effect(via = $provider, request = "amount", call = "bank.charge(key, *request)" $(, $find = "bank.find(key)")?)]
            charge: usize,
        ) -> sqlx::Result<usize> {
            let charge = receipt(tx, charge, then).await?;
            if then == STALL {
                bank.delay().await;
            }
            Ok(charge)
        }
    )*};
}

handlers! {
    keyed KEYED;
    keyed_with_find KEYED find;
    once ONCE;
    once_with_find ONCE find;
}

/// How a delivery ended.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum End {
    Charged(usize),
    Duplicate,
    InFlight,
    Unknown,
    Rejected,
    Uncertain,
    TooOld,
    Other,
}

pub(super) fn end(result: sqlx::Result<Outcome<usize>>) -> End {
    let error = match result {
        Ok(outcome) => return outcome.value().map_or(Duplicate, Charged),
        Err(error) => error,
    };
    println!("{error}");
    match (Error::find(&error), idem::is_transient(&error)) {
        (Some(Error::InFlight(_)), true) => InFlight,
        (Some(Error::EffectFailed { is_unknown: true, .. }), true) => Unknown,
        (Some(Error::EffectFailed { is_unknown: false, .. }), _) => Rejected,
        (Some(Error::EffectUncertain { .. }), false) => Uncertain,
        (Some(Error::EffectTooOld { .. }), false) => TooOld,
        _ => Other,
    }
}

/// Asserts that a delivery failed for good, with an error that says all of this.
#[track_caller]
pub(super) fn assert_refused<T: std::fmt::Debug>(result: sqlx::Result<T>, words: &[&str]) {
    let error = result.unwrap_err();
    let says_all = words.iter().all(|word| error.to_string().contains(word));
    assert!(says_all && !idem::is_transient(&error), "{error}");
}

pub(super) struct World {
    pub(super) column: Column,
    pub(super) bank: Bank,
    pub(super) pool: Pool<Db>,
    pub(super) fixture: Fixture<Db>,
}

impl World {
    /// The pool has one connection, so a test would hang if a call held it.
    pub(super) async fn new(column: Column) -> Self {
        assert!(idem::effects::set_namespace("test"));
        let fixture = Fixture::<Db>::new().await;
        let mut world = Self {
            column,
            bank: Bank::default(),
            pool: fixture.pool(1).await,
            fixture,
        };
        world.bank.ignores_keys = matches!(column, Once | OnceWithFind);
        if WIRE.is_none() {
            world.run("PRAGMA journal_mode = WAL").await;
        }
        idem::migrate(&world.pool).await.unwrap();
        world.run("CREATE TABLE receipts (charge bigint NOT NULL)").await;
        world
    }

    /// The one of these that belongs to the column.
    pub(super) fn of<T: Copy>(&self, row: [T; 4]) -> T {
        row[self.column as usize]
    }

    pub(super) async fn deliver(&self) -> End {
        self.deliver_with(&self.pool, 5, SUCCEED).await
    }

    pub(super) async fn deliver_after(&self, step: Step) -> End {
        self.bank.then(step);
        self.deliver().await
    }

    pub(super) async fn deliver_with(&self, pool: &Pool<Db>, amount: u32, then: &str) -> End {
        let order = (&self.bank, amount, then);
        end(match self.column {
            Keyed => Box::pin(keyed(pool, "m1", order)).await,
            KeyedWithFind => Box::pin(keyed_with_find(pool, "m1", order)).await,
            Once => Box::pin(once(pool, "m1", order)).await,
            OnceWithFind => Box::pin(once_with_find(pool, "m1", order)).await,
        })
    }

    /// Runs a delivery up to this delay. Drop the result to kill its worker, or await it to let it go on.
    pub(super) async fn hold<'a, T: std::fmt::Debug>(
        &'a self,
        step: Step,
        delivery: impl Future<Output = T> + 'a,
    ) -> impl Future<Output = T> {
        self.bank.then(step);
        let mut delivery = Box::pin(delivery);
        tokio::select! {
            ended = &mut delivery => panic!("{ended:?}"),
            () = self.bank.is_delayed.notified() => {}
        }
        async {
            self.bank.go_on.notify_one();
            delivery.await
        }
    }

    /// Lets time pass on the database's clock.
    pub(super) async fn pass(&self, time: Duration) {
        let time = time.as_millis();
        self.run(&format!(
            "UPDATE idem_effects SET ends_at = ends_at - {time}, seen_at = seen_at - {time}"
        ))
        .await;
    }

    pub(super) fn key(&self) -> EffectKey {
        self.bank.calls()[0].0
    }

    pub(super) fn amounts(&self) -> Vec<u32> {
        self.bank.calls().iter().map(|(_, amount)| *amount).collect()
    }

    pub(super) async fn status_of(&self, key: EffectKey) -> String {
        let entry = Ledger::new(&self.pool).show(&key).await.unwrap();
        entry.map_or("absent".to_owned(), |entry| entry.status.to_string())
    }

    /// The numbers of calls, of different keys, of charges and of receipts.
    pub(super) async fn tally(&self) -> [usize; 4] {
        let calls = self.bank.calls();
        let keys: std::collections::BTreeSet<_> = calls.iter().map(|(key, _)| key).collect();
        [
            calls.len(),
            keys.len(),
            self.bank.charges(),
            self.pool.fetch_all("SELECT 1 FROM receipts").await.unwrap().len(),
        ]
    }

    pub(super) async fn run(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }
}
