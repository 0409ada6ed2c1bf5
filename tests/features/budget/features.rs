//! The round trips of each feature on a pool, without the pool's test before it lends a connection.

use std::time::Duration;

use axum::body::Body;
use axum::http::Request;
use axum::routing::post;
use idem::delivery::Workers;
use idem::effects::{Failed, Provider};
use idem::error::Marked;
use idem::inbox::Queue;
use idem::internal::NewRow;
use idem::{Backend, Event, Outbox, Tx, idempotent};
use idem_axum::IdempotencyLayer;
use idem_tests::consuming::until;
use idem_tests::{Fixture, Proxy, Server, Wire};
use sqlx::{MySql, Pool, Postgres};
use tower::ServiceExt as _;

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

const FEATURES: [&str; 10] = [
    "plain",
    "replay",
    "event",
    "effect",
    "request",
    "repeated request",
    "webhook",
    "job",
    "1,000 jobs",
    "cancelled job",
];

#[idempotent(key = "id", consumer = "plain", retain = "forever")]
async fn plain<DB: Backend>(_: &mut Tx<'_, DB>, id: &str) -> anyhow::Result<()> {
    Ok(())
}

#[idempotent(key = "id", consumer = "replayed", retain = "forever", replay)]
async fn replayed<DB: Backend>(_: &mut Tx<'_, DB>, id: &str) -> anyhow::Result<u8> {
    Ok(5)
}

#[idempotent(key = "id", consumer = "publishing", retain = "forever")]
async fn publishing<DB: Backend>(tx: &mut Tx<'_, DB>, id: &str) -> anyhow::Result<()> {
    tx.publish(Event::new("paid", &5).key(id))?;
    Ok(())
}

#[idempotent(key = "id", consumer = "charging", retain = "forever")]
async fn charging<DB: Backend>(
    _: &mut Tx<'_, DB>,
    id: &str,
    #[effect(via = PAYMENTS, request = 5_u8, call = charge(key, request))] _charge: u8,
) -> anyhow::Result<()> {
    Ok(())
}

#[allow(
    clippy::unused_async,
    clippy::trivially_copy_pass_by_ref,
    reason = "it stands in for a provider"
)]
async fn charge(_key: &(impl ?Sized + Sync), amount: &u8) -> Result<u8, Failed> {
    Ok(*amount)
}

async fn call<DB: Backend>(pool: &Pool<DB>, routes: &axum::Router, feature: &str, id: &str) {
    let queue = Queue::new(pool, "features").without_notifications();
    match feature {
        "plain" => assert!(plain(pool, id).await.unwrap().is_processed()),
        "replay" => assert!(replayed(pool, id).await.unwrap().is_processed()),
        "event" => assert!(publishing(pool, id).await.unwrap().is_processed()),
        "effect" => assert!(charging(pool, id).await.unwrap().is_processed()),
        "request" | "repeated request" => {
            let request = Request::post("/").header("idempotency-key", id).body(Body::empty());
            let response = routes.clone().oneshot(request.unwrap()).await.unwrap();
            assert_eq!(response.status(), 200);
        }
        "webhook" => {
            let row = NewRow::message("features", id, Event::new("paid", &5)).unwrap();
            queue.put(&[row]).await.unwrap();
        }
        "cancelled job" => {
            let job = Event::new("paid", &5).delay(Duration::from_hours(1));
            let mut tx = idem::begin(pool).await.unwrap();
            queue.send(&mut tx, &format!("later-{id}"), job).await.unwrap();
            assert!(queue.cancel(&mut tx, &format!("later-{id}")).await.unwrap());
            tx.commit().await.unwrap();
        }
        _ => {
            let count = if feature == "job" { 1 } else { 1000 };
            let jobs = (0..count).map(|number| (format!("{id}-{number}"), Event::new("paid", &5)));
            let mut tx = idem::begin(pool).await.unwrap();
            queue.send_all(&mut tx, jobs).await.unwrap();
            tx.commit().await.unwrap();
        }
    }
}

/// Returns the round trips of each feature's third call, including the ping with which the pool takes a connection back.
async fn round_trips<DB: Backend + Server<Db = DB>>(wire: Wire) -> Vec<(&'static str, usize)> {
    let fixture = Fixture::<DB>::new().await;
    let proxy = Proxy::start(wire, &fixture.url, Duration::ZERO).await;
    let options = fixture.options(1).test_before_acquire(false);
    let pool = options.connect(&proxy.url(&fixture.url)).await.unwrap();
    idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
    idem::effects::set_namespace("budget");
    idem::migrate(&pool).await.unwrap();
    idem::DeadLetters::new(&pool).migrate().await.unwrap();
    Outbox::new(&pool).migrate().await.unwrap();
    Queue::new(&pool, "features").migrate().await.unwrap();
    let layer = IdempotencyLayer::atomic(&pool, idem_axum::consumer!("requests", retain = "forever"), |_| Some(1));
    let endpoint = async |_: idem_axum::Transaction<DB>| "done";
    let routes = axum::Router::new().route("/", post(endpoint)).route_layer(layer);

    let mut all = Vec::new();
    for feature in FEATURES {
        let mut trips = 0;
        for id in ["first", "second", "third"] {
            let _ = proxy.take();
            call(&pool, &routes, feature, id).await;
            until("the pool's ping", async || pool.num_idle() == 1).await;
            trips = proxy.take().0;
        }
        all.push((feature, trips));
    }
    all
}

#[tokio::test]
async fn each_feature_stays_within_its_round_trips_on_postgres() {
    let expected: Vec<_> = FEATURES.into_iter().zip([5, 6, 6, 10, 6, 5, 2, 6, 6, 7]).collect();
    assert_eq!(round_trips::<Postgres>(Wire::Postgres).await, expected);
}

#[tokio::test]
async fn each_feature_stays_within_its_round_trips_on_mariadb() {
    let expected: Vec<_> = FEATURES.into_iter().zip([5, 7, 6, 10, 7, 6, 3, 9, 9, 12]).collect();
    assert_eq!(round_trips::<MySql>(Wire::MySql).await, expected);
}

#[idempotent(key = "id", consumer = "snoozing", retain = "forever")]
async fn snoozing(_: &mut Tx<'_, Postgres>, id: &str) -> anyhow::Result<()> {
    Err(Marked::snooze("not ready", Duration::from_secs(1)).into())
}

/// One round trip begins and claims, and one rolls back.
#[tokio::test]
async fn a_snooze_takes_two_round_trips_on_a_connection_that_is_passed_on() {
    let fixture = Fixture::<Postgres>::new().await;
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    let pool = fixture.options(2).connect(&proxy.url(&fixture.url)).await.unwrap();
    idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
    idem::migrate(&pool).await.unwrap();
    let workers = Workers::new(&pool, 1);

    // Some calls also set the connection up, or give it back.
    let mut trips = Vec::new();
    for _ in 0..50 {
        let _ = proxy.take();
        snoozing(workers.clone(), "a").await.unwrap_err();
        trips.push(proxy.take().0);
    }
    assert_eq!(trips.iter().min(), Some(&2), "{trips:?}");
}
