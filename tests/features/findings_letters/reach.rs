//! Provokes each finding about rows that a worker cannot see, checks that the workers say so too, and follows its remedy.

use std::collections::BTreeSet;
use std::time::Duration;

use idem::doctor::Finding;
use idem::failures::Filter;
use idem::health::Health;
use idem::{DeadLetters, Error, Event, Outbox, Pruner, Received};
use idem_tests::findings::{Place, steps};
use idem_tests::{Fixture, Picky};
use sqlx::{PgPool, Postgres};

use super::letters::{Guest, run};

pub(crate) async fn walk() -> BTreeSet<Place> {
    let fixture = Fixture::<Postgres>::new().await;
    let owner = fixture.pool(1).await;
    let mut walked = BTreeSet::from([Box::pin(policies(&fixture, &owner)).await]);

    // The schema `public` has to be the test's own.
    let name = fixture.name();
    run(&owner, &format!("CREATE DATABASE {name}")).await;
    let (server, _) = fixture.url.split_once('?').unwrap().0.rsplit_once('/').unwrap();
    let url = format!("{server}/{name}?sslmode=disable");
    let places = futures_util::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(Box::pin(schemas(&url)))).await;
    run(&owner, &format!("DROP DATABASE {name} WITH (FORCE)")).await;
    walked.extend(places.unwrap());
    walked
}

async fn finds(pool: &PgPool, check: &str) -> Option<Finding> {
    let findings = Box::pin(idem::doctor(pool)).await.unwrap().findings;
    findings.into_iter().find(|finding| finding.check == check)
}

async fn flush(pool: &PgPool) -> Result<u64, Error> {
    Box::pin(Outbox::new(pool).relay(Picky::refusing("")).flush()).await
}

/// Runs a relay until it is stalled with these words, and then until the remedy has made it healthy.
async fn stalls_until(pool: &PgPool, words: &str, remedy: impl Future<Output = ()>) {
    let relay = Outbox::new(pool).relay(Picky::refusing("")).without_notifications();
    let relay = relay.stall_after(Duration::from_millis(200));
    let monitor = relay.monitor();
    let until = async |holds: &(dyn Fn(Health) -> bool + Sync)| {
        while !holds(monitor.health()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let story = async {
        until(&|health| health.stall.is_some_and(|stall| stall.reason.contains(words))).await;
        remedy.await;
        until(&|health| health.is_healthy()).await;
    };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let story = async {
        let told = tokio::time::timeout(Duration::from_secs(40), Box::pin(story)).await;
        told.unwrap_or_else(|_| panic!("{words}: {monitor:?}"));
        drop(stop);
    };
    let (ran, ()) = tokio::join!(Box::pin(relay.run(async { stopped.await.unwrap_or(()) })), story);
    ran.unwrap();
}

/// Publishes an event two minutes ago, under this search path.
async fn publish(pool: &PgPool, path: &str) {
    let mut transaction = pool.begin().await.unwrap();
    let set = sqlx::query("SELECT set_config('search_path', $1, true)").bind(path);
    set.execute(&mut *transaction).await.unwrap();
    idem::publish(&mut transaction, Event::new("placed", &1)).await.unwrap();
    let age = sqlx::raw_sql("UPDATE outbox SET published_at = published_at - 120000");
    age.execute(&mut *transaction).await.unwrap();
    transaction.commit().await.unwrap();
}

async fn policies(fixture: &Fixture<Postgres>, owner: &PgPool) -> Place {
    idem::migrate(owner).await.unwrap();
    Outbox::new(owner).migrate().await.unwrap();
    let guest = Guest::new(fixture, owner, idem::sql::SIDE_TABLES).await;
    let pool = &guest.pool;
    let user = &guest.name;
    run(
        owner,
        &format!("GRANT ALL ON outbox, idem_outbox_blocks, idem_outbox_sent TO {user}"),
    )
    .await;
    let outbox = Outbox::new(pool);

    publish(owner, fixture.name()).await;
    run(owner, "ALTER TABLE outbox ENABLE ROW LEVEL SECURITY").await;
    for policy in [
        "DO 'BEGIN END'",
        "CREATE POLICY writes ON outbox FOR INSERT WITH CHECK (true)",
        "CREATE POLICY tenants ON outbox USING (aggregateid = current_setting('app.tenant', true))",
        "CREATE POLICY others ON outbox TO pg_monitor USING (true)",
    ] {
        run(owner, policy).await;
        assert!(matches!(flush(pool).await, Err(Error::Unfit { .. })), "{policy}");
        assert!(matches!(outbox.status().await, Err(Error::Unfit { .. })), "{policy}");
    }
    assert_eq!(
        finds(owner, "row-security").await,
        None,
        "no policy applies to the owner"
    );
    let finding = finds(pool, "row-security").await.unwrap();
    let allow = run(owner, finding.remedy.split('`').nth(3).unwrap());
    stalls_until(pool, "may hide rows of `outbox`", allow).await;
    assert_eq!(finds(pool, "row-security").await, None);
    flush(pool).await.unwrap();
    assert_eq!(Outbox::new(owner).status().await.unwrap().oldest, None);
    run(
        owner,
        "CREATE POLICY keeps ON outbox AS RESTRICTIVE FOR DELETE USING (false)",
    )
    .await;
    outbox.status().await.unwrap_err();
    run(owner, steps(&finding)[0]).await;
    outbox.status().await.unwrap();

    let letters = DeadLetters::new(owner);
    letters
        .put_without_key("billing", &Received::new(""), "garbled")
        .await
        .unwrap();
    letters.replay(&Filter::all()).await.unwrap();
    let worker = DeadLetters::worker(pool).on("billing", async |_| anyhow::Ok(()));
    let pruner = Pruner::new(pool).default_window(Duration::from_hours(1));
    for table in [
        "idem_attempts",
        "idem_effects",
        "processed_messages",
        "idem_dead_letters",
    ] {
        run(owner, &format!("ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")).await;
        let error = Box::pin(pruner.run_once()).await.unwrap_err().to_string();
        assert!(error.contains(&format!("may hide rows of `{table}`")), "{error}");
        if table == "idem_dead_letters" {
            assert!(matches!(Box::pin(worker.run_once()).await, Err(Error::Unfit { .. })));
        }
        run(owner, steps(&finds(pool, "row-security").await.unwrap())[0]).await;
    }
    Box::pin(pruner.run_once()).await.unwrap();
    assert_eq!(Box::pin(worker.run_once()).await.unwrap().done, 1);
    guest.remove(owner).await;
    finding.place()
}

async fn schemas(url: &str) -> [Place; 2] {
    let connect = async |option: &str| PgPool::connect(&format!("{url}&{option}")).await.unwrap();
    let shared = &PgPool::connect(url).await.unwrap();
    let acme = &connect("options[search_path]=acme").await;
    let globex = &connect("options[search_path]=globex").await;
    run(shared, "CREATE SCHEMA acme; CREATE SCHEMA globex; CREATE SCHEMA common").await;
    for pool in [acme, globex] {
        Outbox::new(pool).migrate().await.unwrap();
    }

    // One pool for all tenants.
    assert_eq!(finds(shared, "outbox-schemas").await, None);
    publish(shared, "acme").await;
    let unrelayed = finds(shared, "outbox-schemas").await.unwrap();
    let outbox = Outbox::new(shared);
    outbox.migrate().await.unwrap();
    assert_eq!(outbox.status().await.unwrap().schemas_without_relay, 1);
    let of_globex = Outbox::new(globex).status().await.unwrap();
    assert_eq!(of_globex.schemas_without_relay, 0, "a tenant answers for no other");
    let own = connect(steps(&unrelayed)[1]).await;
    let relay = async { assert_eq!(flush(&own).await.unwrap(), 1) };
    stalls_until(shared, "in the outbox of `acme`, where no relay runs", relay).await;
    assert_eq!(finds(shared, "outbox-schemas").await, None);

    // Two outboxes, and one table of leases.
    run(shared, "ALTER TABLE acme.idem_leases SET SCHEMA common").await;
    let acme = &connect("options[search_path]=acme,common").await;
    assert_eq!(finds(acme, "search-path").await, None);
    run(shared, "DROP TABLE globex.idem_leases").await;
    let leases = finds(acme, "search-path").await.unwrap();
    stalls_until(acme, "uses the leases in `common`", run(shared, steps(&leases)[0])).await;
    assert_eq!(finds(acme, "search-path").await, None);
    [unrelayed.place(), leases.place()]
}
