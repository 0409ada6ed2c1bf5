//! `idem::declare`, the harness and the doctor, with this program's own handlers.

use std::collections::BTreeSet;

use idem::declarations::{DeclareError, Records};
use idem::doctor::{Finding, doctor_with};
use idem::internal::{Member, Program, Source};
use idem::operator::Actions;
use idem::replicas::{self, Presence, Report};
use idem::retention::Windows;
use idem::{DeadLetters, Event, Pruner, idempotent};
use idem_consume::service::{Harness, MessageId};
use idem_consume::{Inbox, Service};
use idem_tests::Fixture;
use idem_tests::findings::{Suite, assert_all};
use sqlx::{Sqlite, SqliteConnection, SqlitePool};

use crate::assert_has;
use crate::sketch::{days, handler, plain_program, service, service_in};

#[idempotent(key = "id", consumer = "greet", redelivery = "1d", retain = "9d")]
async fn greet(tx: &mut SqliteConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    sqlx::query("SELECT $1").bind(&id).execute(tx).await?;
    Ok(())
}

async fn execute(pool: &SqlitePool, sql: &'static str) {
    sqlx::raw_sql(sql).execute(pool).await.unwrap();
}

#[tokio::test]
async fn p21_declare_refuses_a_changed_key_in_a_program_that_has_no_service() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    assert_eq!(idem::declare(&pool, "shop").await.unwrap().findings, []);
    greet(&pool, MessageId("1".to_owned())).await.unwrap().is_processed();
    // The record now says that the last version had another key.
    execute(
        &pool,
        "UPDATE idem_declarations SET record = replace(record, 'MessageId', 'Json.id')",
    )
    .await;

    idem::declare(&pool, "shop").check().await.unwrap_err();
    let Err(DeclareError::Refused(refusal)) = idem::declare(&pool, "shop").await else {
        panic!("the program has started");
    };
    idem::declare(&pool, "shop").accept(&refusal.changes[0]).await.unwrap();
    let stranger = sqlx::Error::from(idem::declare(&pool, "laptop").await.unwrap_err());
    assert_has(&stranger.to_string(), &["belongs to the namespace `shop`"]);
}

#[tokio::test]
async fn a_refused_change_needs_no_attention_once_its_version_has_started() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    DeadLetters::new(&pool).migrate().await.unwrap();
    let waiting = async || Records::read(&pool).await.unwrap().changes.len();
    let first = service(&[handler("book")]);
    let changed = service(&[handler("book").with("key", "Json.id")]);
    first.start(&pool).await.unwrap();
    execute(
        &pool,
        "INSERT INTO processed_messages (consumer, message_id) VALUES ('book', '1')",
    )
    .await;

    changed.start(&pool).await.unwrap_err();
    first.start(&pool).await.unwrap();
    assert_eq!(waiting().await, 1);
    execute(&pool, "DELETE FROM processed_messages").await;
    changed.start(&pool).await.unwrap();
    assert_eq!(waiting().await, 0);
}

#[tokio::test]
async fn p21_a_newly_added_retention_window_prunes_nothing_until_it_is_accepted() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    idem::declare(&pool, "shop").await.unwrap();
    greet(&pool, MessageId("1".to_owned())).await.unwrap().is_processed();
    execute(&pool, "UPDATE idem_declarations SET retain = NULL").await;
    execute(
        &pool,
        "UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'",
    )
    .await;

    let report = idem::declare(&pool, "shop").await.unwrap();
    assert_has(&report.to_string(), &["from forever to 9d"]);
    assert_eq!(Pruner::new(&pool).run_once().await.unwrap().claims, 0);
    let change = Records::read(&pool).await.unwrap().changes.remove(0);
    idem::declare(&pool, "shop").accept(change.name).await.unwrap();
    assert_eq!(Pruner::new(&pool).run_once().await.unwrap().claims, 1);
}

#[tokio::test]
async fn p21_the_test_harness_records_no_declarations() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(3).await;
    let own = pool.clone();
    let make = move || {
        let routes = Inbox::new(&own, "guests").consumer().on("came", greet);
        // The other tests of this process have stores without a tenant.
        Service::new(&own, "test").consume(routes).waive("tenants")
    };
    let mut app = Harness::new(make).await;
    app.send("ann", Event::new("came", &())).await;
    app.settle().await;
    assert!(greet(&pool, MessageId("ann".to_owned())).await.unwrap().is_duplicate());
    assert_eq!(Records::read(&pool).await.unwrap(), Records::default());
}

/// Collects the places in the source whose findings a test has provoked.
#[derive(Default)]
struct Walk(BTreeSet<(&'static str, u32)>);

impl Walk {
    #[track_caller]
    fn expect(&mut self, findings: &[Finding], part: &str) {
        let found = findings.iter().find(|finding| finding.to_string().contains(part));
        self.0
            .insert(found.unwrap_or_else(|| panic!("`{part}` in {findings:?}")).place());
    }
}

#[tokio::test]
async fn each_warning_or_error_about_declarations_disappears_after_its_suggested_fix() {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(2).await;
    let start = async |program: &Program| match program.start(&pool).await {
        Ok(started) => started.findings,
        Err(DeclareError::Refused(refusal)) => refusal.report.findings,
        Err(error) => panic!("{error:?}"),
    };
    let doctor = async |windows: Windows| doctor_with(&pool, &windows).await.unwrap().findings;
    let actions = Actions::new(&pool, "a test");
    let book = || handler("book").window("retain", days(90));
    let first = service(&[book()]);
    let mut walk = Walk::default();

    walk.expect(&start(&first).await, "cannot use the tables");
    walk.expect(&first.check(&pool).await.unwrap().findings, "has none of idem's tables");
    Inbox::new(&pool, "production").migrate().await.unwrap();
    let Err(DeclareError::Refused(unchecked)) = first.check(&pool).await else {
        panic!("the check has passed");
    };
    walk.expect(&unchecked.report.findings, "nothing could be checked");
    DeadLetters::new(&pool).migrate().await.unwrap();
    execute(
        &pool,
        "INSERT INTO processed_messages (consumer, message_id) VALUES ('book', '1')",
    )
    .await;
    assert_eq!(start(&first).await, []);

    let stranger = service_in("crm", &[book()]);
    walk.expect(&start(&stranger).await, "MAY BE LOST");
    walk.expect(&doctor(Windows::new()).await, "MAY BE LOST");
    let plan = actions.plan_adoption("production", None).await.unwrap();
    actions.apply_adoption(&plan).await.unwrap();
    walk.expect(&start(&stranger).await, "belongs to");
    assert_eq!(start(&service_in("crm", &[handler("lead")])).await, []);

    let changed = service(&[book().with("key", "Json.id")]);
    walk.expect(&start(&changed).await, "another `key`");
    walk.expect(&doctor(Windows::new()).await, "nobody has accepted");
    let change = Records::read(&pool).await.unwrap().changes.remove(0);
    actions.accept(&[change.name]).await.unwrap();
    walk.expect(&doctor(Windows::new()).await, "a test has accepted");
    assert_eq!(start(&changed).await, []);
    walk.expect(&start(&first).await, "returns to an earlier");

    walk.expect(
        &start(&service(&[book(), handler("mail")])).await,
        "gets the same messages",
    );
    walk.expect(
        &start(&service(&[handler("book").window("retain", days(9))])).await,
        "shortens",
    );
    walk.expect(
        &doctor(Windows::new().window("book", days(9))).await,
        "[recorded-window]",
    );
    assert_eq!(start(&first).await, []);

    start(&service(&[book().from("purchases")])).await;
    execute(
        &pool,
        "INSERT INTO idem_pauses VALUES ('production', 'purchases', 'nats purchases', '', 1, 0, '', '')",
    )
    .await;
    walk.expect(&start(&first).await, "does not see");
    execute(
        &pool,
        "INSERT INTO idem_pauses VALUES ('production', 'orders', 'nats orders', '', 1, 0, '', '')",
    )
    .await;
    assert_eq!(start(&first).await, []);

    let mut switched = service(&[book().switch(0)]);
    switched.waives_id_change = true;
    walk.expect(&start(&switched).await, "note [id-change]");
    assert_eq!(start(&switched).await, []);

    execute(
        &pool,
        "UPDATE idem_declarations SET record = 'damaged' WHERE consumer = 'book'",
    )
    .await;
    walk.expect(&start(&first).await, "is damaged");
    execute(&pool, "DELETE FROM idem_declarations WHERE consumer = 'book'").await;
    assert_eq!(start(&first).await, []);

    walk.expect(&start(&service(&[book().on("settled")])).await, "in place of `paid`");
    let mut on_two = service(&[book().on("settled"), book().on("settled").inbox("production")]);
    walk.expect(&start(&on_two).await, "now also gets");
    assert_eq!(start(&on_two).await, []);

    let inbox = Inbox::new(&pool, "production");
    let mut tx = pool.begin().await.unwrap();
    inbox.send(&mut tx, "1", Event::new("settled", &())).await.unwrap();
    inbox.send(&mut tx, "2", Event::new("remind", &())).await.unwrap();
    tx.commit().await.unwrap();
    let reminding = service(&[book().on("settled"), book().on("settled remind").inbox("production")]);
    assert_eq!(start(&reminding).await, []);
    walk.expect(&start(&on_two).await, "wait in the inbox");
    assert_eq!(start(&reminding).await, []);
    execute(&pool, "DELETE FROM idem_inbox WHERE topic = 'remind'").await;
    assert_eq!(start(&on_two).await, []);

    let jobs = |types| service(&[handler("work").inbox("jobs").on(types)]);
    assert_eq!(start(&jobs("job")).await, []);
    let claim = "INSERT INTO processed_messages (consumer, message_id) VALUES ('work', '1')";
    execute(&pool, claim).await;
    let mut tx = pool.begin().await.unwrap();
    let task = Event::new("task", &());
    Inbox::new(&pool, "jobs").send(&mut tx, "2", task).await.unwrap();
    tx.commit().await.unwrap();
    let web_process = |types| Program {
        consumes: false,
        ..jobs(types)
    };
    walk.expect(&start(&web_process("task")).await, "have different routes");
    assert_eq!(start(&web_process("job")).await, []);
    let without_routes = |sender: &str| Program {
        consumes: false,
        senders: [("jobs".to_owned(), [sender.to_owned()].into())].into(),
        ..service(&[])
    };
    assert_eq!(start(&without_routes("")).await, []);
    walk.expect(&start(&without_routes("stripe")).await, "a sender under another name");
    assert_eq!(start(&without_routes("")).await, []);

    let plan = actions.plan_adoption("copy", Some("production")).await.unwrap();
    actions.apply_adoption(&plan).await.unwrap();
    on_two = service_in("copy", &[book().on("settled"), book().on("settled").inbox("copy")]);
    walk.expect(&start(&on_two).await, "before the adoption");

    execute(
        &pool,
        "INSERT INTO processed_messages (consumer, message_id) VALUES ('credit', 'evt_1')",
    )
    .await;
    let credit = || handler("credit").inbox("hooks").on("stripe:paid");
    let by_id = service(&[credit()]);
    walk.expect(&start(&by_id).await, "none of them begins");
    start(&plain_program(&[handler("credit").in_crate("web")])).await;
    let by_payload = service(&[credit().with("key", "Json.id")]);
    walk.expect(&start(&by_payload).await, "from another crate");
    assert_eq!(start(&by_payload).await, []);
    execute(&pool, "DROP TABLE idem_declarations").await;
    walk.expect(&start(&by_id).await, "none of them begins");

    walk_the_findings_about_workers(&mut walk).await;
    assert_all(Suite::Declarations, &walk.0);
}

async fn walk_the_findings_about_workers(walk: &mut Walk) {
    let fixture = Fixture::<Sqlite>::new().await;
    let pool = fixture.pool(2).await;
    let start = async |program: &Program| match program.start(&pool).await {
        Ok(started) => started.findings,
        Err(DeclareError::Refused(refusal)) => refusal.report.findings,
        Err(error) => panic!("{error:?}"),
    };
    Inbox::new(&pool, "production").migrate().await.unwrap();
    DeadLetters::new(&pool).migrate().await.unwrap();
    let worker = |name: &str, sketch, has_inbox| {
        let mut program = service(&[sketch]);
        program.name = Some(name.to_owned());
        program.sources = vec![Source {
            address: program.routes.as_ref().unwrap()[0].1.address.clone(),
            is_ordered: true,
            has_inbox,
            has_chosen: true,
        }];
        program
    };
    let report = async |has_inbox| {
        let mut consumer = replicas::Consumer::default();
        consumer.name = "orders".to_owned();
        consumer.queue = "nats orders".to_owned();
        consumer.has_inbox = has_inbox;
        consumer.handlers.push(replicas::Handler::default());
        consumer.handlers[0].consumer = "book".to_owned();
        let mut report = Report::default();
        report.program = Some("shop".to_owned());
        report.is_declared = true;
        let member = Member::new(&pool, "production", vec![consumer]);
        member.report(Presence::Running, &report).await.unwrap();
        // The row stays live however long the test takes.
        execute(&pool, "UPDATE idem_processes SET seen_at = seen_at + 3600000").await;
    };

    assert_eq!(start(&worker("shop", handler("book"), false)).await, []);
    report(false).await;
    let mail = || handler("mail").on("shipped");
    walk.expect(&start(&worker("shop", mail(), false)).await, "look like two roles");
    assert_eq!(start(&worker("shop-mail", mail(), false)).await, []);

    let with_inbox = worker("shop", handler("book"), true);
    walk.expect(&start(&with_inbox).await, "stop all replicas");
    let mut moved = with_inbox.clone();
    moved.sources[0].address.queue = "nats ordered".to_owned();
    moved.sources[0].has_chosen = false;
    walk.expect(&start(&moved).await, "choose one of these");
    execute(&pool, "DELETE FROM idem_processes").await;
    assert_eq!(start(&with_inbox).await, []);

    report(true).await;
    let mut tx = pool.begin().await.unwrap();
    let inbox = Inbox::new(&pool, "orders");
    inbox.send(&mut tx, "1", Event::new("paid", &())).await.unwrap();
    tx.commit().await.unwrap();
    execute(&pool, "UPDATE idem_inbox SET handler = 'book'").await;
    let at_broker = worker("shop", handler("book"), false);
    walk.expect(&start(&at_broker).await, "would never be delivered");
    execute(&pool, "DELETE FROM idem_inbox").await;
    assert_eq!(start(&at_broker).await, []);
}
