//! What a large webhook may cost in memory, from its request to its handler.

use axum::body::{Body, Bytes as Chunk};
use axum::http::Request;
use hmac::{Hmac, KeyInit as _, Mac as _};
use idem::{Tenant, Tx, idempotent};
use idem_consume::inbox::Webhook;
use idem_consume::service::{Bytes, MessageId};
use idem_consume::{Inbox, Service};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sha2::Sha256;
use sqlx::Postgres;
use tower::ServiceExt as _;

const SECRET: &str = "a secret that is long enough";
const MIB: usize = 1 << 20;

/// GitHub's limit.
const SIZE: usize = 25 * MIB;

#[idempotent(key = "id", consumer = "pushes", retain = "forever")]
async fn measure(tx: &mut Tx<'_, Postgres>, id: MessageId, Bytes(body): Bytes) -> anyhow::Result<()> {
    anyhow::ensure!(body.len() == SIZE && body.ends_with(b" {}"));
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

/// A request whose body arrives in chunks, as from a socket.
fn request(body: &Chunk, signature: &str) -> Request<Body> {
    let chunks: Vec<_> = body
        .chunks(64 << 10)
        .map(|chunk| anyhow::Ok(body.slice_ref(chunk)))
        .collect();
    let request = Request::post("/").header("x-hub-signature-256", format!("sha256={signature}"));
    let request = request
        .header("x-github-event", "push")
        .header("x-github-delivery", "1");
    request
        .body(Body::from_stream(futures_util::stream::iter(chunks)))
        .unwrap()
}

/// Everything runs on one thread, because the allocator counts for each thread.
#[test]
fn a_large_body_costs_at_most_four_times_its_size_to_store_and_to_deliver() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let fixture = runtime.block_on(Fixture::<Postgres>::new());
    let pool = runtime.block_on(fixture.pool(4));
    let inbox = Inbox::new(&pool, "budget");
    runtime.block_on(inbox.migrate()).unwrap();
    let app = axum::Router::new().route("/", inbox.webhook(Webhook::github(SECRET).unwrap()));
    let body = Chunk::from(" ".repeat(SIZE - 2) + "{}");
    let mac = Hmac::<Sha256>::new_from_slice(SECRET.as_bytes()).unwrap();
    let signature = hex::encode(mac.chain_update(&body).finalize().into_bytes());

    let storing = allocation_counter::measure(|| {
        let response = runtime.block_on(app.oneshot(request(&body, &signature))).unwrap();
        assert_eq!(response.status(), 204);
    });
    let delivering = allocation_counter::measure(|| {
        let service = Service::new(&pool, "budget").tenant(&Tenant::new(fixture.name()).unwrap());
        let service = service.on("push", measure).waive("durability").waive("tenants");
        let claim = || sqlx::query("SELECT 1 FROM processed_messages WHERE consumer = 'pushes'").fetch_optional(&pool);
        let is_delivered = until("the delivery", async || {
            claim().await.is_ok_and(|claim| claim.is_some())
        });
        runtime.block_on(service.run_until(is_delivered)).unwrap();
    });
    println!("{storing:?}\n{delivering:?}");
    for step in [storing, delivering] {
        // The last mebibyte is for what any request costs.
        assert!(step.bytes_max <= 4 * SIZE as u64 + MIB as u64, "{step:?}");
        assert!(
            step.bytes_current < i64::try_from(MIB).unwrap(),
            "no buffer keeps its size: {step:?}"
        );
    }
}
