//! A service whose reports take long to commit. On SQLite, a slow commit holds up every other write anyway.

use idem::internal::LEASE;

use super::world::World;

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_service_keeps_delivering_while_its_heartbeats_are_slow_to_commit() {
    let world = World::new(false).await;
    let _process = world.start("paid:first");
    // This keeps the row recent, as slow commits that do finish would, and then lets no report finish at all.
    world
        .execute(
            "CREATE FUNCTION hang() RETURNS trigger AS 'BEGIN PERFORM pg_sleep(6); RAISE ''too slow''; END' LANGUAGE plpgsql; \
             LOCK idem_processes; UPDATE idem_processes SET seen_at = seen_at + 3600000; \
             CREATE CONSTRAINT TRIGGER hang AFTER UPDATE ON idem_processes \
             DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION hang()",
        )
        .await;
    // The lease from the last report that has finished runs out.
    tokio::time::sleep(LEASE).await;
    world.send("paid", 0..80).await;
    world.ends_with("first", 0..80).await;
}
