//! How many round trips a start takes on a database that is up to date. With `--nocapture`, the tests print the figures.

use std::future::{pending, poll_fn};
use std::task::Poll;
use std::time::Duration;

use idem_tests::examples::PATIENCE;
use idem_tests::{Fixture, Proxy, Wire};
use sqlx::{Connection as _, PgConnection, Postgres};
use tokio::time::timeout;

use crate::{Running, has_started, shop};

#[tokio::test]
async fn p23_a_service_is_ready_within_200_round_trips() {
    let fixture = Fixture::<Postgres>::new().await;
    Running::start(shop(&fixture, &fixture.pool(4).await))
        .await
        .stop()
        .await;

    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    let pool = fixture.options(4).connect_lazy(&proxy.url(&fixture.url)).unwrap();
    let service = shop(&fixture, &pool);
    let monitor = service.monitor();

    // Look at the health after each poll of the service, so that its loops have sent nothing when the count is taken.
    let mut running = Box::pin(service.run_until(pending::<()>()));
    let started = poll_fn(|context| {
        let ended = running.as_mut().poll(context);
        assert!(ended.is_pending(), "{ended:?}");
        if has_started(&monitor) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    });
    timeout(PATIENCE, started).await.unwrap();

    let (round_trips, statements) = proxy.take();
    println!("a start takes {round_trips} round trips");
    assert!(round_trips <= 200, "{round_trips} round trips: {statements:#?}");
}

#[tokio::test]
async fn p23_migrate_takes_at_most_25_round_trips() {
    let fixture = Fixture::<Postgres>::new().await;
    let proxy = Proxy::start(Wire::Postgres, &fixture.url, Duration::ZERO).await;
    let mut connection = PgConnection::connect(&proxy.url(&fixture.url)).await.unwrap();
    idem::migrate(&mut connection).await.unwrap();
    drop(proxy.take());

    idem::migrate(&mut connection).await.unwrap();
    let (round_trips, statements) = proxy.take();
    println!("`migrate` takes {round_trips} round trips");
    assert!(round_trips <= 25, "{round_trips} round trips: {statements:#?}");
}
