//! The recipes for repositories, traits and web frameworks.

use std::net::SocketAddr;

use idem::{Outcome, idempotent};
use sqlx::{PgConnection, PgPool};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::sandbox::{self, Sandbox};

async fn migrated() -> anyhow::Result<Sandbox> {
    let db = sandbox::open().await?;
    idem::migrate(&db.pool).await?;
    Ok(db)
}

struct Accounts;

impl Accounts {
    async fn add(&self, conn: &mut PgConnection, amount: i64) -> sqlx::Result<()> {
        sqlx::query("UPDATE accounts SET credits = credits + $1").bind(amount).execute(conn).await?;
        Ok(())
    }
}

struct Billing { pool: PgPool, accounts: Accounts }

impl Billing {
    #[idempotent(key = "id", consumer = "billing", pool = "self.pool")]
    async fn paid(&self, tx: &mut PgConnection, id: &str, amount: i64) -> sqlx::Result<()> {
        self.accounts.add(tx, amount).await
    }
}

trait Listener {
    async fn handle(&self, id: &str) -> anyhow::Result<()>;
}

impl Listener for Billing {
    #[idempotent(key = "id", consumer = "bonus", pool = "self.pool", keep_type)]
    async fn handle(&self, tx: &mut PgConnection, id: &str) -> anyhow::Result<()> {
        Ok(self.accounts.add(tx, 10).await?)
    }
}

#[tokio::test]
async fn methods_with_the_pool_argument_deduplicate_without_a_transaction_from_the_caller() -> anyhow::Result<()> {
    let db = migrated().await?;
    let billing = Billing { pool: db.pool.clone(), accounts: Accounts };
    assert!(billing.paid("evt-1", 100).await?.is_processed());
    assert!(billing.paid("evt-1", 100).await?.is_duplicate());
    billing.handle("evt-1").await?;
    billing.handle("evt-1").await?;
    assert!(billing.handle("").await.is_err());
    db.close_with(110).await
}

struct Event { id: String }

trait EventHandler {
    fn name(&self) -> &'static str;
    async fn handle(&self, tx: &mut PgConnection, event: &Event) -> sqlx::Result<()>;
}

#[idempotent(key = "(handler.name(), event.id)", consumer = "handlers")]
async fn dispatch(tx: &mut PgConnection, handler: &impl EventHandler, event: &Event) -> sqlx::Result<()> {
    handler.handle(tx, event).await
}

struct Bonus { name: &'static str, amount: i64 }

impl EventHandler for Bonus {
    fn name(&self) -> &'static str {
        self.name
    }

    async fn handle(&self, tx: &mut PgConnection, _: &Event) -> sqlx::Result<()> {
        Accounts.add(tx, self.amount).await
    }
}

#[tokio::test]
async fn each_handler_behind_one_attribute_gets_an_event_once() -> anyhow::Result<()> {
    let db = migrated().await?;
    let handlers = [Bonus { name: "welcome", amount: 1 }, Bonus { name: "referral", amount: 10 }];
    let event = Event { id: "evt-1".into() };
    for handler in &handlers {
        assert!(dispatch(&db.pool, handler, &event).await?.is_processed());
        assert!(dispatch(&db.pool, handler, &event).await?.is_duplicate());
    }
    db.close_with(11).await
}

#[tokio::test]
async fn a_claim_around_an_unchanged_handler_can_repeat_its_writes() -> anyhow::Result<()> {
    let db = migrated().await?;
    let old_handler = async || Accounts.add(&mut *db.pool.acquire().await?, 10).await;
    let claimed = idem::claim(&db.pool, "billing", "evt-1").await?;
    old_handler().await?;
    drop(claimed);
    if let idem::Claimed::Fresh(claim) = idem::claim(&db.pool, "billing", "evt-1").await? {
        old_handler().await?;
        claim.commit().await?;
    }
    db.close_with(20).await
}

#[tokio::test]
async fn a_burst_does_not_starve_handlers_that_only_use_their_transaction() -> anyhow::Result<()> {
    let db = migrated().await?;
    let pool = sqlx::postgres::PgPoolOptions::new().max_connections(2).connect(&db.url).await?;
    let mut requests = tokio::task::JoinSet::new();
    for pool in vec![pool; 40] {
        requests.spawn(async move { credit(&pool, "req-1").await });
    }
    let outcomes: sqlx::Result<Vec<_>> = requests.join_all().await.into_iter().collect();
    assert_eq!(outcomes?.iter().filter(|outcome| outcome.is_processed()).count(), 1);
    db.close_with(10).await
}

#[idempotent(key = "id", consumer = "billing")]
async fn credit(tx: &mut PgConnection, id: &str) -> sqlx::Result<()> {
    Accounts.add(tx, 10).await
}

/// Asserts that a web server answers a request with 201, and its repetition with 200.
async fn post_twice(address: SocketAddr) -> std::io::Result<()> {
    const REQUEST: &str = "POST /credits/evt-1 HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
    for status in ["HTTP/1.1 201", "HTTP/1.1 200"] {
        let mut stream = tokio::net::TcpStream::connect(address).await?;
        stream.write_all(REQUEST.as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        assert!(response.starts_with(status), "{response}");
    }
    Ok(())
}

#[tokio::test]
async fn axum_answers_a_duplicate() -> anyhow::Result<()> {
    use axum::extract::{Path, State};
    use axum::{Router, http::StatusCode, routing::post};

    async fn route(State(pool): State<PgPool>, Path(id): Path<String>) -> StatusCode {
        match credit(&pool, &id).await {
            Ok(Outcome::Processed(())) => StatusCode::CREATED,
            Ok(_) => StatusCode::OK,
            Err(error) if idem::is_transient(&error) => StatusCode::SERVICE_UNAVAILABLE,
            Err(_) => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }

    let db = migrated().await?;
    let app = Router::new().route("/credits/{id}", post(route)).with_state(db.pool.clone());
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async { axum::serve(listener, app).await });
    post_twice(address).await?;
    db.close_with(10).await
}

#[tokio::test]
async fn actix_web_answers_a_duplicate() -> anyhow::Result<()> {
    use actix_web::{App, HttpResponse, HttpServer, web};

    async fn route(pool: web::Data<PgPool>, id: web::Path<String>) -> HttpResponse {
        match credit(pool.get_ref(), &id).await {
            Ok(Outcome::Processed(())) => HttpResponse::Created(),
            Ok(_) => HttpResponse::Ok(),
            Err(error) if idem::is_transient(&error) => HttpResponse::ServiceUnavailable(),
            Err(_) => HttpResponse::InternalServerError(),
        }
        .finish()
    }

    let db = migrated().await?;
    let data = web::Data::new(db.pool.clone());
    let app = move || App::new().app_data(data.clone()).route("/credits/{id}", web::post().to(route));
    let server = HttpServer::new(app).workers(1).disable_signals().bind("127.0.0.1:0")?;
    let address = server.addrs()[0];
    tokio::spawn(server.run());
    post_twice(address).await?;
    db.close_with(10).await
}

#[tokio::test]
async fn handlers_work_on_a_table_that_your_own_migration_created() -> anyhow::Result<()> {
    let db = sandbox::open().await?;
    sqlx::raw_sql(idem::sql::POSTGRES).execute(&db.pool).await?;
    assert!(credit(&db.pool, "evt-1").await?.is_processed());
    assert!(credit(&db.pool, "evt-1").await?.is_duplicate());
    db.close_with(10).await
}
