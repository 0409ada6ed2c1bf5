//! Searching, and reading errors and payloads, on one database.

use std::io::{Read as _, Write as _};

use idem::error::Marked;
use idem::operator::Mentions;
use idem::{Delivery, Pruner, Received, Tx, idempotent};
use idem_console::Console;
use sqlx::Database as _;

use super::Db;
use crate::fronts::has;
use crate::http::Site;
use crate::store::{Store, event};

async fn open() -> (Store<Db>, Site) {
    let store = Store::<Db>::new().await;
    let site = Site::of(Console::new(&store.pool)).await;
    (store, site)
}

#[tokio::test]
async fn p21_search_finds_a_webhook_by_its_senders_id_and_the_overview_lists_ignored_types() {
    let (store, site) = open().await;
    store.give_up("stripe:evt_1", b"{}", "declined").await;
    let page = site.get("/message?id=evt_1").await;
    page.has(200, &["stripe:evt_1", "dead letter #1", "You searched for"]);

    let mut ignored = idem::replicas::IgnoredType::default();
    ignored.kind = Some("github:<issues>".to_owned());
    ignored.count = 3;
    let mut report = idem::replicas::Report::default();
    report.ignored.push(ignored);
    let process = idem::internal::Member::new(&store.pool, "shop", Vec::new());
    process
        .report(idem::replicas::Presence::Running, &report)
        .await
        .unwrap();
    let site = Site::of(Console::new(&store.pool)).await;
    site.get("/")
        .await
        .has(200, &["Ignored messages", "github:&lt;issues&gt;", "3 messages"]);
}

#[tokio::test]
async fn search_finds_a_message_by_key_id_or_payload() {
    const ID: &str = "0193b6a2-beef-7000-8000-00000000abcd";
    let (store, site) = open().await;
    let received = Received::new(r#"{"id":"order-901","note":"100% o'clock"}"#).header("idem-id", ID);
    store
        .letters
        .put_without_key("shop", &received, "unreadable")
        .await
        .unwrap();
    let received = Received::new("{}").header("idem-id", "evt-7");
    store
        .letters
        .put(Delivery::of("billing", "order-7"), &received, "declined")
        .await
        .unwrap();
    store.give_up("ORDER-7", b"{}", "declined").await;
    store.publish([event("orders", "parcel-3", "tracking-55")]).await;
    for (search, found) in [
        ("order-901", "/letters/1\""),
        ("%C2%A0%E2%80%9COrder%E2%80%93901%E2%80%9D.", "/letters/1\""),
        ("100%25+o'clock", "/letters/1\""),
        (ID, "dead letter #1"),
        ("%7B0193B6A2BEEF7000800000000000ABCD%7D", "dead letter #1"),
        ("evt-7", "/letters/2\""),
        ("id%3D%22order-7%22%2C", "dead letter #2"),
        ("ORDER-7", "dead letter #3"),
        ("parcel-3", "/outbox/1\""),
        ("tracking-55", "/outbox/1\""),
        ("order_901", "Nothing is stored"),
        ("%22", "/letters/1\""),
        ("+", "Nothing is stored"),
    ] {
        let page = site.get(&format!("/message?id={search}")).await;
        page.has(200, &[found, "the newest 10,000"]);
        assert!(page.body.matches("href=\"/letters/").count() <= 1, "{page:?}");
    }
    let hidden = Site::of(Console::new(&store.pool).hide_data()).await;
    hidden
        .get("/message?id=order-901")
        .await
        .has(200, &["Nothing is stored"]);
    hidden.get("/message?id=evt-7").await.has(200, &["/letters/2\""]);

    let insert = "INSERT INTO idem_dead_letters (consumer, state, first_at, last_at, error_group) VALUES";
    let rows = vec!["('mail', 'dead', 1, 1, 'group')"; Mentions::ROWS as usize - 2];
    store.execute(&format!("{insert} {}", rows.join(", "))).await;
    site.get("/message?id=order-901").await.has(200, &["Nothing is stored"]);
    site.get("/message?id=evt-7").await.has(200, &["/letters/2\""]);
}

/// Groups that an earlier release has stored stay as they are.
#[tokio::test]
async fn dead_letters_with_different_http_statuses_get_separate_error_groups() {
    let (store, site) = open().await;
    for (key, status) in [("a", 503), ("b", 402), ("c", 1), ("d", 503), ("e", 401)] {
        store
            .give_up(key, b"{}", &format!("charge 77 failed: HTTP {status}"))
            .await;
    }
    // Earlier releases gave every status the group that a number which is no status still gets.
    let earlier = store.letters.show(3).await.unwrap().unwrap().letter.group;
    store
        .execute(&format!(
            "UPDATE idem_dead_letters SET error_group = '{earlier}' WHERE id < 3"
        ))
        .await;
    let groups = [
        "3 groups",
        "charge ? failed: HTTP ?",
        "charge ? failed: HTTP 503",
        "charge ? failed: HTTP 401",
    ];
    site.get("/letters").await.has(200, &groups);
    store.idem(&format!("dead replay --group {earlier}")).done();
    assert_eq!(
        store.states().await,
        ["1 replay", "2 replay", "3 replay", "4 dead", "5 dead"]
    );
}

#[tokio::test]
async fn gzip_and_crlf_payloads_keep_their_encoding_when_corrected_as_text() {
    let (store, site) = open().await;
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    gzip.write_all(br#"{"cents":"12"}"#).unwrap();
    store.give_up("a", &gzip.finish().unwrap(), "not a number").await;
    store.give_up("b", b"id,cents\r\n7,twelve\r\n", "not a number").await;
    site.get("/letters/1")
        .await
        .has(200, &["JSON, compressed with gzip", "&quot;cents&quot;</span>"]);
    site.get("/letters/2")
        .await
        .has(200, &["bytes, text", "id,cents\n7,twelve\n"]);
    has(&store.idem("dead show 1").done(), &[r#"{"cents":"12"}"#]);

    let correct = async |id: i64, payload: &str| {
        let path = format!("/letters/{id}/correct");
        let form = site.get(&path).await.form();
        site.post(&path, &format!("{form}&step=replay&payload={payload}")).await
    };
    correct(1, "%7B").await.has(422, &["not valid JSON"]);
    correct(1, "[12]").await.has(303, &[]);
    correct(2, "id,cents%0D%0A7,12%0D%0A").await.has(303, &[]);
    let first = store.letters.show(1).await.unwrap().unwrap();
    let mut inflated = String::new();
    flate2::read::GzDecoder::new(first.received.payload())
        .read_to_string(&mut inflated)
        .unwrap();
    assert_eq!(inflated, "[12]");
    assert_eq!(site.get("/letters/2/payload").await.body, "id,cents\r\n7,12\r\n");
}

#[idempotent(key = "id", consumer = "mail", attempts = 5)]
async fn mail(tx: &mut Tx<'_, Db>, id: &str, fails: bool) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    if fails {
        Err(Marked::transient("ann@example.org has\0 no mailbox").into())
    } else {
        Ok(())
    }
}

/// Deliveries and pages also work without the table of errors.
#[tokio::test]
async fn a_messages_last_error_can_be_hidden_erased_and_pruned() {
    let (store, site) = open().await;
    let deliver = async |id, fails| {
        let received = Received::new("{}").policy(&idem::Policy::new().without_breaker());
        assert_eq!(mail(received.on(&store.pool), id, fails).await.is_err(), fails);
    };
    let errors = async || {
        let rows = sqlx::query("SELECT 1 FROM idem_errors").fetch_all(&store.pool).await;
        rows.unwrap().len()
    };
    for id in ["erased", "pruned", "retried"] {
        deliver(id, true).await;
    }
    site.get("/message?id=erased")
        .await
        .has(200, &["ann@example.org", "Next attempt"]);
    let hidden = Site::of(Console::new(&store.pool).hide_data()).await;
    assert!(
        !hidden
            .get("/message?id=erased")
            .await
            .has(200, &["Next attempt"])
            .body
            .contains("ann@")
    );
    store.idem("erase erased --yes").fails(1, &["still trying"]);
    for id in ["erased", "pruned"] {
        deliver(id, false).await;
    }
    assert!(!site.get("/message?id=erased").await.body.contains("Next attempt"));
    has(&store.idem("erase erased --yes").done(), &["1 last error"]);
    assert_eq!(errors().await, 2);
    Pruner::new(&store.pool).run_once().await.unwrap();
    assert_eq!(errors().await, 1);

    store.execute("DROP TABLE idem_errors").await;
    deliver("retried", true).await;
    site.get("/message?id=retried")
        .await
        .has(200, &["failed 2 times", "idem_errors"]);
    Pruner::new(&store.pool).run_once().await.unwrap();
    store.execute(&store.idem("schema --errors").done()).await;
    deliver("retried", true).await;
    site.get("/message?id=retried")
        .await
        .has(200, &["failed 3 times", "ann@example.org"]);
}

#[tokio::test]
async fn a_read_only_console_needs_only_select_privileges() {
    let store = Store::<Db>::new().await;
    let effect = store.charge("charge", "a", None).await;
    store.give_up("a", b"{}", "no account").await;
    store.publish([event("orders", "a", "{}")]).await;
    store.idem("dead replay 1").done();
    let url = store.url();
    let schema = store.name();
    let user = format!("ro_{}", &schema[5..21]);
    let (grant, revoke) = match Db::NAME {
        "PostgreSQL" => (
            format!(
                "CREATE ROLE {user} LOGIN PASSWORD 'secret'; GRANT USAGE ON SCHEMA {schema} TO {user}; \
                 GRANT SELECT ON ALL TABLES IN SCHEMA {schema} TO {user}"
            ),
            format!("DROP OWNED BY {user}; DROP ROLE {user}"),
        ),
        "MySQL" => (
            format!("CREATE USER {user}@'%' IDENTIFIED BY 'secret'; GRANT SELECT ON {schema}.* TO {user}@'%'"),
            format!("DROP USER {user}@'%'"),
        ),
        _ => ("SELECT 1".to_owned(), "SELECT 1".to_owned()),
    };
    store.execute(&grant).await;
    let url = match url.split_once("://").zip(url.split_once('@')) {
        Some(((driver, _), (_, rest))) => format!("{driver}://{user}:secret@{rest}"),
        None => url.replace("mode=rwc", "mode=ro"),
    };
    let pool = sqlx::Pool::<Db>::connect(&url).await.unwrap();
    let report = idem::doctor(&pool).await.unwrap();
    let demand = report
        .findings
        .iter()
        .find(|finding| finding.check == "rights")
        .unwrap();
    let demand = demand.what.split('`').next().unwrap();
    let writing = Site::of(Console::new(&pool)).await;
    writing.wait_for("/", demand).await;
    let site = Site::of(Console::new(&pool).read_only()).await;
    crate::until("the doctor", async || {
        !site.get("/").await.body.contains("data-loading")
    })
    .await;
    let pages = "/ /letters /letters/1 /letters/jobs/1 /message?id=a /effects /inbox /outbox /outbox/1";
    for page in format!("{pages} /effects/{effect}").split(' ') {
        let answer = site.get(page).await;
        let body = &answer.has(200, &[]).body;
        assert!(!body.contains(demand) && !body.contains("GRANT"), "{page}: {body}");
    }
    pool.close().await;
    store.execute(&revoke).await;
}

#[tokio::test]
async fn a_search_that_finds_nothing_says_which_erasable_data_it_has_not_looked_at() {
    let (store, site) = open().await;
    store
        .charge("receipt", "order-1", Some("sent to ann@example.org"))
        .await;
    let page = site.get("/message?id=ann@example.org").await;
    let result = page.body.split("What a search cannot find").next().unwrap();
    let places = [
        "not search",
        "effects",
        "stored results",
        "errors",
        "archived dead letters",
        "audit log",
    ];
    has(result, &places);
}

#[tokio::test]
async fn dead_letters_without_a_route_have_a_group_for_each_type_and_stored_ones_keep_theirs() {
    let (store, _) = open().await;
    let error = |kind| {
        format!("no route of `shop` matches the type `{kind}`; add one and replay this letter, or `ignore` the type")
    };
    store.give_up("earlier", b"{}", &error("orders.paid")).await;
    // Stored letters have this group, which mixes types.
    store
        .execute("UPDATE idem_dead_letters SET error_group = 'cad155432f'")
        .await;
    for kind in [
        "orders.paid",
        "stripe:invoice.paid",
        "users.17.left",
        "users.0193b6a2-beef.left",
    ] {
        store.give_up(kind, b"{}", &error(kind)).await;
    }
    let groups = store.letters.groups(&idem::failures::Filter::all()).await.unwrap();
    let mut groups: Vec<_> = groups
        .iter()
        .map(|group| (group.error.split(';').next().unwrap(), group.letters))
        .collect();
    groups.sort_unstable();
    let expected = [
        ("no route of ? matches the type ?", 1),
        ("no route of ? matches the type `orders.paid`", 1),
        ("no route of ? matches the type `stripe:invoice.paid`", 1),
        ("no route of ? matches the type `users.?.left`", 2),
    ];
    assert_eq!(groups, expected);
}

#[tokio::test]
async fn the_list_of_the_inbox_shows_payloads_only_on_request() {
    let (store, _) = open().await;
    let queue = idem::inbox::Queue::new(&store.pool, "shop");
    queue.migrate().await.unwrap();
    let mut tx = idem::begin(&store.pool).await.unwrap();
    let event = idem::Event::bytes("paid", "text/plain", "ann@example.org\u{1b}[2J");
    queue.send(&mut tx, "order-1", event).await.unwrap();
    tx.commit().await.unwrap();

    assert!(!store.idem("inbox list --json").done().contains("ann@"));
    let text = store.idem("inbox list --payloads").done();
    assert!(text.contains("ann@example.org") && !text.contains('\u{1b}'), "{text}");
    let document = store.idem("inbox list --payloads --json").json();
    assert_eq!(document["messages"][0]["payload"]["text"], "ann@example.org\u{1b}[2J");
}
