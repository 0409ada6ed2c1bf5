//! Pausing a handler that has several sources.

use idem::Backend;
use idem::internal::{LEASE, Member};
use idem::prelude::*;
use idem::replicas::{self, Presence, Replicas, Report};
use idem_console::Console;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id};
use idem_tests::Server;
use sqlx::{Executor, MySql, Pool, Postgres, Sqlite};

use crate::fronts::has;
use crate::http::Site;
use crate::store::Store;
use crate::until;

/// Reports a process whose sources all have the handlers `mail` and `billing`.
pub(crate) async fn report<DB: Backend + Server<Db = DB>>(
    store: &Store<DB>,
    service: &str,
    sources: &[&str],
    presence: Presence,
) where
    for<'c> &'c Pool<DB>: Executor<'c, Database = DB>,
{
    let handler = |name: &str| {
        let mut handler = replicas::Handler::default();
        handler.consumer = name.into();
        handler
    };
    let consumer = |name: &&str| {
        let mut consumer = replicas::Consumer::default();
        consumer.name = (*name).into();
        consumer.handlers = vec![handler("mail"), handler("billing")];
        consumer
    };
    report_consumers(store, service, sources.iter().map(consumer).collect(), presence).await;
}

/// Reports a process with these consumers. It stays as it is for an hour.
pub(crate) async fn report_consumers<DB: Backend + Server<Db = DB>>(
    store: &Store<DB>,
    service: &str,
    consumers: Vec<replicas::Consumer>,
    presence: Presence,
) where
    for<'c> &'c Pool<DB>: Executor<'c, Database = DB>,
{
    let member = Member::new(&store.pool, service, consumers);
    member.report(presence, &Report::default()).await.unwrap();
    let id = member.id();
    let update = format!("UPDATE idem_processes SET seen_at = seen_at + 3600000 WHERE id = {id}");
    store.execute(&update).await;
}

async fn paused<DB: Backend + Server<Db = DB>>(store: &Store<DB>) -> Vec<String> {
    let pauses = Replicas::read(&store.pool).await.unwrap().pauses.into_iter();
    let mut names: Vec<String> = pauses
        .map(|pause| format!("{} {}", pause.address.consumer, pause.handler.unwrap_or_default()))
        .collect();
    names.sort();
    names
}

#[idempotent(key = "id", consumer = "paused-receipts", attempts = 5, retain = "forever")]
async fn send_receipt(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO receipts_sent VALUES (1)").execute(tx).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_handler_that_is_paused_by_its_name_alone_applies_none_of_a_brokers_messages_until_it_is_resumed() {
    let store = Store::<Postgres>::new().await;
    store.execute("CREATE TABLE receipts_sent (n int)").await;
    let broker = InMemory::new();
    let service = Service::new(&store.pool, "test").waive("durability").waive("in-memory");
    let service = service
        .on("paid", send_receipt)
        .broker_with(Consumer::new("door", broker.clone(), Id::Producer));
    let sent = async || -> i64 {
        let count = sqlx::query_scalar("SELECT count(*) FROM receipts_sent");
        count.fetch_one(&store.pool).await.unwrap()
    };
    let monitor = service.monitor();
    let operator = async {
        until("the start", async || monitor.health().is_healthy()).await;
        has(
            &store.idem("pause --handler paused-receipts").done(),
            &["`door`", "`test`"],
        );
        tokio::time::sleep(LEASE).await;
        for number in 0..5 {
            broker.publish_to("paid", &number.to_string(), &[], "{}");
        }
        broker.settled().await;
        assert_eq!(sent().await, 0);
        store.idem("resume --handler paused-receipts").done();
        until("the receipts", async || sent().await == 5).await;
    };
    Box::pin(service.run_until(operator)).await.unwrap();
}

#[tokio::test]
async fn p20_a_handlers_pause_covers_the_sources_of_stopped_processes_and_needs_the_service_if_several_have_it() {
    pause_a_handler_of_two_services::<Postgres>().await;
    pause_a_handler_of_two_services::<MySql>().await;
    pause_a_handler_of_two_services::<Sqlite>().await;
}

async fn pause_a_handler_of_two_services<DB: Backend + Server<Db = DB>>()
where
    for<'c> &'c Pool<DB>: Executor<'c, Database = DB>,
{
    let store = Store::<DB>::new().await;
    report(&store, "shop", &["shop"], Presence::Running).await;
    report(&store, "shop", &["shop", "shop-nats"], Presence::Stopped).await;
    store.idem("pause --handler mails").fails(1, &["mail", "billing"]);
    store.idem("pause").fails(2, &[]);
    let document = store.idem("pause --handler mail --json").json();
    assert_eq!(document["sources"][1]["consumer"], "shop-nats");
    assert_eq!(paused(&store).await, ["shop mail", "shop-nats mail"]);

    report(&store, "crm", &["crm"], Presence::Running).await;
    store
        .idem("resume --handler mail")
        .fails(1, &["--service 'crm'", "--service 'shop'"]);
    store.idem("pause --handler mail --service crm").done();
    store.idem("resume --handler mail --service shop").done();
    assert_eq!(paused(&store).await, ["crm mail"]);

    // A pause can be lifted although no process has the handler any more.
    store.execute("DELETE FROM idem_processes").await;
    store.idem("resume --handler mail").done();
    assert_eq!(paused(&store).await, [""; 0]);
}

#[tokio::test]
async fn p20_a_handler_that_is_paused_on_one_source_is_shown_as_running_on_the_others() {
    let store = Store::<Postgres>::new().await;
    report(&store, "shop", &["shop", "shop-nats"], Presence::Running).await;
    let site = Site::of(Console::new(&store.pool)).await;
    let page = site.wait_for("/", "shop-nats").await;
    assert_eq!(page.body.matches(">Pause</a>").count(), 2 + 2, "{page:?}");

    let warning = "still runs on `shop-nats`";
    has(
        &store.idem("pause shop --handler mail").done(),
        &[warning, "idem pause --handler mail"],
    );
    assert_eq!(paused(&store).await, ["shop mail"]);
    // A source's own pause ends before the handler's does, as in a restore.
    store.idem("pause shop-nats").done();
    has(&store.idem("status").done(), &[warning]);
    store.idem("resume shop-nats").done();
    site.wait_for("/", "paused on 1 of 2 sources").await;
    site.get("/handler?name=mail")
        .await
        .has(200, &["paused on 1 of 2 sources"]);

    let question = site.get("/pause?service=shop&handler=mail").await;
    site.post("/pause", &format!("{}&why=restore", question.form()))
        .await
        .has(303, &[]);
    assert_eq!(paused(&store).await, ["shop mail", "shop-nats mail"]);
    let status = store.idem("status").done();
    assert!(
        !status.contains("still runs") && !status.contains(": `idem status`"),
        "{status}"
    );
    site.post("/resume", "service=shop&handler=mail").await.has(303, &[]);
    assert_eq!(paused(&store).await, [""; 0]);

    site.post("/pause", "service=shop&consumer=shop-nats&handler=mail")
        .await
        .has(303, &[]);
    assert_eq!(paused(&store).await, ["shop-nats mail"]);
}

#[tokio::test]
async fn a_stopped_service_whose_source_is_paused_has_no_empty_list_of_handlers() {
    let store = Store::<Postgres>::new().await;
    report(&store, "shop", &["shop-nats"], Presence::Stopped).await;
    store.idem("pause shop-nats").done();
    let site = Site::of(Console::new(&store.pool)).await;
    let page = site.wait_for("/", "Resume").await;
    assert!(!page.body.contains("Handlers of"), "{page:?}");
}

#[tokio::test]
async fn p19_both_tools_say_that_other_handlers_will_wait_and_can_let_them_overtake() {
    const WARNING: &str = "other handlers will wait";
    let store = Store::<Postgres>::new().await;
    let mut consumer = replicas::Consumer::default();
    consumer.name = "shop".into();
    consumer.has_inbox = true;
    for name in ["billing", "mail"] {
        let mut handler = replicas::Handler::default();
        handler.consumer = name.into();
        handler.is_lagging = name == "mail";
        consumer.handlers.push(handler);
    }
    report_consumers(&store, "shop", vec![consumer], Presence::Running).await;
    let is_overtaken = || store.idem("status --json").json()["pauses"][0]["overtake"] == true;

    has(&store.idem("pause --handler billing").done(), &[WARNING]);
    assert!(!is_overtaken());
    assert!(
        !store
            .idem("pause --handler billing --overtake")
            .done()
            .contains(WARNING)
    );
    assert!(is_overtaken());
    store.idem("pause shop --overtake").fails(2, &["--handler"]);

    let site = Site::of(Console::new(&store.pool)).await;
    site.wait_for("/", ">Change</a>").await;
    let question = site.get("/pause?service=shop&handler=billing").await;
    question.has(200, &["they wait for this handler", "name=\"overtake\""]);
    for (field, expected) in [("", false), ("&overtake=on", true)] {
        let form = format!("service=shop&handler=billing&why=test{field}");
        site.post("/pause", &form).await.has(303, &[]);
        assert_eq!(is_overtaken(), expected);
    }
    assert!(!store.idem("pause --handler mail").done().contains(WARNING));
}

#[tokio::test]
async fn changing_a_pause_starts_from_its_settings_which_both_tools_show() {
    let store = Store::<Postgres>::new().await;
    report(&store, "shop", &["orders"], Presence::Running).await;
    store.idem("pause --handler mail --why bounces --overtake").done();

    let site = Site::of(Console::new(&store.pool)).await;
    let overview = site.wait_for("/", ">Change<").await;
    let form = site.get(&overview.link("Change")).await;
    form.has(200, &["name=\"overtake\" checked", "value=\"bounces\""]);
    site.wait_for("/", "may overtake").await;
    site.get("/handler?name=mail").await.has(200, &["may overtake"]);
    for line in ["status", "status --handler mail"] {
        has(&store.idem(line).stdout, &["may overtake"]);
    }
}
