//! The recipe for outgoing webhooks.

use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use idem::prelude::*;
use idem::service::Harness;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

#[derive(serde::Serialize, serde::Deserialize)]
struct Hook { url: String, body: String }

/// The least of an HTTP client. A URL is an address and a path.
#[derive(Clone)]
struct Client;

impl Client {
    async fn post(&self, url: &str, id: &str, body: &str) -> anyhow::Result<u16> {
        let (address, path) = url.split_once('/').unwrap();
        let mut stream = TcpStream::connect(address).await?;
        let headers = format!("host: {address}\r\nwebhook-id: {id}\r\nconnection: close\r\ncontent-length: {}", body.len());
        stream.write_all(format!("POST /{path} HTTP/1.1\r\n{headers}\r\n\r\n{body}").as_bytes()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response[9..12].parse()?)
    }
}

const CUSTOMERS: Provider = Provider::keyed(Duration::from_hours(72)).timeout(Duration::from_secs(15));

async fn post(client: &Client, key: &EffectKey, hook: &Hook) -> Result<u16, Failed> {
    match client.post(&hook.url, &key.to_string(), &hook.body).await {
        Ok(status @ 200..300) => Ok(status),
        Ok(status) => Err(Failed::rejected(Marked::declined(format!("{} answered {status}", hook.url)))),
        Err(error) => Err(Failed::rejected(Marked::declined(error))),
    }
}

#[idempotent(key = "id", consumer = "hooks", attempts = 12, backoff = "30s..8h")]
async fn notify(
    tx: &mut Tx<Sqlite>,
    id: MessageId,
    Json(hook): Json<Hook>,
    State(client): State<Client>,
    #[effect(via = "CUSTOMERS", request = "hook", call = "post(&client, key, request)")] status: u16,
) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO sent_hooks VALUES ($1, $2)").bind(&hook.url).bind(status).execute(tx).await?;
    Ok(())
}

#[test]
fn dead_urls_use_up_their_attempts_while_the_other_customers_get_their_webhooks() -> anyhow::Result<()> {
    crate::sandbox::in_own_process(notify_each_customer)
}

#[tokio::main]
async fn notify_each_customer() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let customer = axum::Router::new().route("/hooks", axum::routing::post(async |_body: String| ()));
    tokio::spawn(async { axum::serve(listener, customer).await });
    let unused = tokio::net::TcpSocket::new_v4()?;
    unused.bind("127.0.0.1:0".parse()?)?;
    let closed = unused.local_addr()?;

    let pool = sqlx::SqlitePool::connect("sqlite::memory:").await?;
    sqlx::raw_sql("CREATE TABLE sent_hooks (url text, status integer)").execute(&pool).await?;
    let shared = pool.clone();
    let mut app = Harness::new(move || Service::new(&shared, "hooks").state(Client).on_lagging("hook", notify)).await;
    let urls = [format!("{closed}/a"), format!("{closed}/b"), format!("{address}/gone"), format!("{address}/hooks")];
    for url in &urls {
        let hook = Hook { url: url.clone(), body: String::new() };
        app.send(url, Event::new("hook", &hook).key(url)).await;
    }
    app.allow_letters(3);
    app.advance(Duration::from_hours(48)).await;

    let sent: Vec<String> = sqlx::query_scalar("SELECT url FROM sent_hooks").fetch_all(&pool).await?;
    assert_eq!(sent, urls[3..]);
    let attempts: Vec<i64> = sqlx::query_scalar("SELECT attempts FROM idem_dead_letters").fetch_all(&pool).await?;
    assert_eq!(attempts, [12; 3]);
    Ok(())
}
