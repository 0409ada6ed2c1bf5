//! Production's data is restored under a staging service that keeps running.

use idem::failures::Filter;
use idem::{DeadLetters, Event};
use idem_tests::consuming::until;
use tokio::task::block_in_place;

use super::web::count;
use super::world::{World, stop};

const PRODUCTION_OWNS_ALL: &str =
    r#"UPDATE idem_declarations SET record = replace(record, '"namespace":"test"', '"namespace":"production"')"#;
const REFUSAL: &str = "belongs to the namespace `production`, but this program's namespace is `test`";

/// Replaces the leases, as a restore does, and adds five events.
async fn restore(world: &World) {
    let mut tx = idem::begin(&world.pool).await.unwrap();
    sqlx::raw_sql("DELETE FROM idem_leases")
        .execute(&mut *tx)
        .await
        .unwrap();
    for _ in 0..5 {
        idem::publish(&mut tx, Event::new("event", &())).await.unwrap();
    }
    tx.commit().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_goes_on_after_a_restore_of_its_own_data_and_stops_before_it_relays_another_namespaces() {
    let world = World::in_short_form().await;
    let mut staging = world.start("event=first");
    restore(&world).await;
    until("its own events", async || count(&world, "effects").await == 5).await;
    until("an empty outbox", async || count(&world, "outbox").await == 0).await;

    world.execute(PRODUCTION_OWNS_ALL).await;
    restore(&world).await;
    block_in_place(|| {
        staging.wait_for("the refusal", |line| {
            line.starts_with("error") && line.contains(REFUSAL)
        })
    });
    assert!(world.refusal("event=first").contains(REFUSAL));
    assert_eq!(count(&world, "outbox").await, 5);
    assert_eq!(count(&world, "effects").await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_stops_before_it_replays_another_namespaces_dead_letters() {
    let world = World::in_short_form().await;
    let without_route = world.start("paid=first");
    world.send("sent", 0..1).await;
    until("the letter", async || world.letters().await.len() == 1).await;
    stop(without_route);

    let mut staging = world.start("paid=first sent=first");
    world.execute(PRODUCTION_OWNS_ALL).await;
    DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
    block_in_place(|| {
        staging.wait_for("the refusal", |line| {
            line.starts_with("error") && line.contains(REFUSAL)
        })
    });
    assert_eq!(count(&world, "effects").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_without_a_relay_stops_before_it_takes_another_namespaces_job() {
    let world = World::in_short_form().await;
    let mut staging = world.start("job=first no-relay");
    world.send_jobs("job", 0..1).await;
    world.ends_with("first", 0..1).await;

    world.execute(PRODUCTION_OWNS_ALL).await;
    world.send_jobs("job", 1..21).await;
    block_in_place(|| {
        staging.wait_for("the refusal", |line| {
            line.starts_with("error") && line.contains(REFUSAL)
        })
    });
    assert_eq!(world.applied("first").await, [0]);
    assert_eq!(count(&world, "idem_inbox").await, 20);
}
