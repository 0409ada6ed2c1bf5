//! A database, a bank whose failures a test sets, and handlers that use both.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use axum::extract::Path;
use axum::http::StatusCode;
use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use idem::{Event, Tx, idempotent};
use idem_axum::{IdempotencyKey, Refusal, Reply};
use idem_consume::service::{Harness, MessageId, Router, State};
use idem_consume::{Inbox, Service};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Pool};

use super::{Db, SERIAL};

pub(super) const HOUR: Duration = Duration::from_hours(1);
pub(super) const DAY: Duration = Duration::from_hours(24);
pub(super) const BANK: Provider = Provider::keyed(DAY);

#[derive(Clone, Copy)]
pub(super) enum Fault {
    Outage,
    /// A failure that asks for this delay.
    Retry(Duration),
    /// The bank charges, but its answer is lost.
    Lost(Duration),
    /// The bank refuses the call, and does not remember that.
    Declined,
    /// The bank declines the card, and gives this key the same answer from now on.
    BadCard,
    Panic,
    /// The call waits until the fault is gone.
    Hang,
}

#[derive(Default)]
pub(super) struct Books {
    pub(super) fault: Option<Fault>,
    pub(super) calls: usize,
    pub(super) charges: BTreeMap<EffectKey, u32>,
    declined: BTreeSet<EffectKey>,
}

#[derive(Clone, Default)]
pub(super) struct Bank(Arc<Mutex<Books>>);

impl Bank {
    pub(super) fn books(&self) -> MutexGuard<'_, Books> {
        self.0.lock().unwrap()
    }

    pub(super) fn set(&self, fault: impl Into<Option<Fault>>) {
        self.books().fault = fault.into();
    }

    pub(super) async fn call(&self) -> Result<(), Marked> {
        self.books().calls += 1;
        while matches!(self.books().fault, Some(Fault::Hang)) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let fault = self.books().fault;
        match fault {
            None | Some(Fault::Hang | Fault::BadCard) => Ok(()),
            Some(Fault::Outage) => Err(Marked::outage("the bank is down for ann@example.org")),
            Some(Fault::Retry(time) | Fault::Lost(time)) => Err(Marked::transient("no answer").retry_after(time)),
            Some(Fault::Declined) => Err(Marked::permanent(Refusal::new(
                StatusCode::PAYMENT_REQUIRED,
                "No funds.",
            ))),
            Some(Fault::Panic) => panic!("the client is broken"),
        }
    }

    pub(super) async fn charge(&self, key: &EffectKey, cents: u32) -> Result<String, Failed> {
        let answer = self.call().await;
        let mut books = self.books();
        if matches!(books.fault, Some(Fault::BadCard)) || books.declined.contains(key) {
            books.declined.insert(*key);
            let refusal = Refusal::new(StatusCode::PAYMENT_REQUIRED, "The card was declined.");
            return Err(Failed::declined(refusal));
        }
        if answer.is_ok() || matches!(books.fault, Some(Fault::Lost(_))) {
            books.charges.insert(*key, cents);
            return Ok(answer.map(|()| key.to_string())?);
        }
        Err(Failed::rejected(answer.unwrap_err()))
    }
}

pub(super) async fn write(tx: &mut Tx<'_, Db>, name: &str) -> anyhow::Result<()> {
    let insert = format!("INSERT INTO applied (name) VALUES ('{name}')");
    sqlx::raw_sql(AssertSqlSafe(insert)).execute(&mut **tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "books", attempts = 3, retain = "forever")]
pub(super) async fn book(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(bank): State<Bank>,
) -> anyhow::Result<()> {
    bank.call().await?;
    write(tx, &id).await
}

#[idempotent(
    key = "request.of(&client)",
    consumer = "payments",
    fingerprint = "cents",
    replay,
    redelivery = "1h",
    retain = "2d"
)]
pub(super) async fn pay(
    tx: &mut Tx<'_, Db>,
    request: IdempotencyKey,
    Path(client): Path<String>,
    axum::extract::State(bank): axum::extract::State<Bank>,
    axum::Json(cents): axum::Json<u32>,
    #[effect(via = "BANK", request = "cents", call = "bank.charge(key, *request)")] charge: String,
) -> anyhow::Result<Reply<String>> {
    write(tx, &format!("{client} {cents}")).await?;
    tx.publish(Event::new("paid", &cents))?;
    anyhow::ensure!(cents != 13, Refusal::new(StatusCode::CONFLICT, "That is unlucky."));
    Ok(Reply(StatusCode::CREATED, charge))
}

#[derive(Clone)]
pub(super) struct World {
    pub(super) fixture: Arc<Fixture<Db>>,
    pub(super) pool: Pool<Db>,
    pub(super) inbox: Inbox<Db>,
    pub(super) bank: Bank,
}

impl World {
    pub(super) async fn new() -> Self {
        let fixture = Arc::new(Fixture::<Db>::new().await);
        let pool = fixture.pool(5).await;
        let table = format!("CREATE TABLE applied (number {SERIAL}, name varchar(200) NOT NULL)");
        sqlx::raw_sql(AssertSqlSafe(table)).execute(&pool).await.unwrap();
        Self {
            inbox: Inbox::new(&pool, "billing"),
            bank: Bank::default(),
            fixture,
            pool,
        }
    }

    pub(super) fn service(&self, routes: Router<Db, Bank>) -> Service<Db, Bank> {
        let service = Service::new(&self.pool, "test").state(self.bank.clone());
        service.consume(routes).publish_to(self.inbox.clone())
    }

    /// A service that books each event.
    pub(super) fn booking(&self) -> Service<Db, Bank> {
        self.service(self.inbox.consumer().on("#", book))
    }

    pub(super) fn api(&self) -> axum::Router {
        let pay = axum::routing::post(idem_axum::endpoint(&self.pool, pay));
        let routes = axum::Router::new().route("/{client}/payments", pay);
        routes.with_state(self.bank.clone())
    }

    pub(super) async fn harness(&self, service: fn(&Self) -> Service<Db, Bank>) -> Harness<Db, Bank> {
        let world = self.clone();
        Harness::new(move || service(&world)).await
    }

    pub(super) async fn applied(&self) -> Vec<String> {
        let select = sqlx::query_scalar("SELECT name FROM applied ORDER BY number");
        select.fetch_all(&self.pool).await.unwrap()
    }
}
