//! The side tables, the replayer, the relay and the pruner, under unusual settings, rights, search paths and encodings.

use std::panic::AssertUnwindSafe;
use std::sync::Mutex;

use futures_util::FutureExt as _;
use idem::effects::{Effect, Failed, Ledger, Provider};
use idem::error::Marked;
use idem::outbox::{self, Outgoing, PublishError, Publisher};
use idem::{Event, Outbox, Pruner, Tx};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Database, Pool};

use super::world::*;

/// Beyond ASCII, beyond Latin-1, beyond three bytes, and what SQL escapes.
const TEXT: &str = "Zoë-€-😀-'\\\"";
/// A key is stored with its backslashes escaped, so this one has none.
const KEY: &str = "Zoë-€-😀-'";
const BYTES: &[u8] = b"\\x00\0\xff\\";

/// A statement for each new session, or what to add to the URL.
fn settings() -> &'static [&'static str] {
    match Db::NAME {
        "PostgreSQL" => &[
            "SET bytea_output = escape",
            "SET standard_conforming_strings = off; SET backslash_quote = off; SET transform_null_equals = on; \
             SET DateStyle = German; SET TimeZone = 'Pacific/Chatham'; SET extra_float_digits = -15; \
             SET default_transaction_isolation = serializable; SET quote_all_identifiers = on; \
             SELECT set_config('search_path', 'nowhere, ' || current_schema() || ', pg_catalog', false)",
        ],
        "MySQL" => &[
            "&charset=utf8",
            "&charset=latin1",
            "DO 0; /*M!100000 SET sql_mode = 'ORACLE' */",
            "SET sql_mode = 'ANSI,NO_BACKSLASH_ESCAPES,HIGH_NOT_PRECEDENCE,PAD_CHAR_TO_FULL_LENGTH'",
            "SET sql_mode = CONCAT('TRADITIONAL,ONLY_FULL_GROUP_BY' \
             /*M!100000 , ',EMPTY_STRING_IS_NULL,SIMULTANEOUS_ASSIGNMENT' */)",
            "SET sql_mode = '', sql_auto_is_null = 1, time_zone = '+12:45'",
            "SET sql_safe_updates = 1",
            "SET autocommit = 0, completion_type = 'RELEASE'; SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        ],
        _ => &["PRAGMA case_sensitive_like = ON; PRAGMA reverse_unordered_selects = ON; PRAGMA automatic_index = OFF"],
    }
}

/// So do effects, and all stored text stays exact.
#[tokio::test]
async fn p16_dead_letters_events_and_pruning_work_under_unusual_session_settings() {
    let _turn = crate::PROCESS.read().await;
    let mut failed = Vec::new();
    for setting in settings() {
        let fixture = Fixture::<Db>::new().await;
        let pool = if setting.starts_with('&') {
            // The fixture's URL names a character set, and the last one counts.
            fixture.options(1).connect(&format!("{}{setting}", fixture.url)).await
        } else {
            let options = fixture.options(1).after_connect(move |conn, _| {
                Box::pin(async move { sqlx::Executor::execute(conn, *setting).await.map(drop) })
            });
            options.connect(&fixture.url).await
        };
        let pool = pool.expect(setting);
        let lived = AssertUnwindSafe(async {
            migrate(&pool).await;
            story(&pool).await;
        });
        if lived.catch_unwind().await.is_err() {
            println!("the panic above was under: {setting}");
            failed.push(setting);
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

/// On PostgreSQL, the database also has the only other encoding that claims accept.
#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p16_dead_letters_events_and_pruning_work_for_a_database_user_who_owns_no_table() {
    let _turn = crate::PROCESS.read().await;
    let fixture = Fixture::<Db>::new().await;
    let admin = fixture.pool(1).await;
    let name = &fixture.name()[..24];
    let (url, grant) = if Db::NAME == "MySQL" {
        // MySQL only takes a password over TLS or RSA, and the tests' sqlx has neither.
        run(&admin, &format!("CREATE USER {name}")).await;
        (fixture.url.clone(), format!("{}.*", fixture.name()))
    } else {
        run(&admin, &format!("CREATE USER {name} PASSWORD 'secret'")).await;
        run(
            &admin,
            &format!("CREATE DATABASE {name} ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0"),
        )
        .await;
        let (server, _) = fixture.url.split_once('?').unwrap().0.rsplit_once('/').unwrap();
        (
            format!("{server}/{name}?sslmode=disable"),
            "ALL TABLES IN SCHEMA public".to_owned(),
        )
    };
    let owner = fixture.options(1).connect(&url).await.unwrap();
    migrate(&owner).await;
    run(
        &owner,
        &format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {grant} TO {name}"),
    )
    .await;
    let (scheme, rest) = url.split_once("://").unwrap();
    let password = if Db::NAME == "MySQL" { "" } else { ":secret" };
    let url = format!("{scheme}://{name}{password}@{}", rest.split_once('@').unwrap().1);
    let guest = fixture.options(1).connect(&url).await.unwrap();
    let lived = AssertUnwindSafe(story(&guest)).catch_unwind().await;
    if Db::NAME != "MySQL" {
        run(&admin, &format!("DROP DATABASE {name} WITH (FORCE)")).await;
    }
    run(&admin, &format!("DROP USER {name}")).await;
    lived.unwrap();
}

/// Deliveries refuse such a session, but a relay may have a pool of its own.
#[super::only_on(postgres)]
#[tokio::test]
async fn p14_the_relay_sends_text_unchanged_whatever_its_client_encoding() {
    let world = World::new().await;
    migrate(&world.pool).await;
    Box::pin(letters(&world.pool)).await;
    let pool = world.fixture.pool(1).await;
    run(&pool, "SET client_encoding = LATIN1").await;
    Box::pin(events(&pool)).await;
}

async fn run(pool: &Pool<Db>, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.expect(sql);
}

async fn migrate(pool: &Pool<Db>) {
    Box::pin(idem::migrate(pool)).await.unwrap();
    Outbox::new(pool).migrate().await.unwrap();
}

async fn story(pool: &Pool<Db>) {
    Box::pin(letters(pool)).await;
    Box::pin(events(pool)).await;
    Box::pin(effects(pool)).await;
    let pruner = Pruner::new(pool).default_window(Duration::from_hours(1));
    let pruner = pruner.letter_window("settings", Duration::from_hours(1));
    run(
        pool,
        "UPDATE processed_messages SET processed_at = '2001-01-01 00:00:00' WHERE consumer = 'settings'",
    )
    .await;
    run(pool, "UPDATE idem_effects SET seen_at = 0 WHERE consumer = 'settings'").await;
    run(
        pool,
        "UPDATE idem_dead_letters SET last_at = 0 WHERE consumer = 'settings'",
    )
    .await;
    run(
        pool,
        "INSERT INTO idem_attempts (consumer, message_id, version, first_at, last_at) VALUES ('a', 'b', '-', 0, 0)",
    )
    .await;
    if Db::NAME == "MySQL" {
        run(pool, "COMMIT AND NO CHAIN NO RELEASE").await;
    }
    let removed = Box::pin(pruner.run_once()).await.unwrap();
    assert_eq!([removed.claims, removed.letters, removed.attempts], [3, 1, 1]);
    assert!(removed.effects > 0);
    let mut found = Box::pin(idem::doctor(pool)).await.unwrap().findings;
    found.retain(|finding| {
        finding.check.starts_with("outbox") || ["side-tables", "rights", "search-path"].contains(&finding.check)
    });
    assert_eq!(found, []);
}

#[idempotent(key = "id", consumer = "settings", attempts = 2)]
async fn note(tx: &mut Tx<'_, Db>, id: &str, payload: &[u8]) -> anyhow::Result<()> {
    if payload == BYTES {
        return Err(Marked::transient(TEXT).into());
    }
    tx.publish(Event::bytes(TEXT, "text/plain", BYTES).key(KEY).header("text", TEXT))?;
    Ok(())
}

/// Leaves one event, and one archived letter.
async fn letters(pool: &Pool<Db>) {
    let letters = DeadLetters::new(pool);
    let policy = Policy::new();
    let received = || {
        Received::new(BYTES)
            .header(TEXT, BYTES)
            .policy(&policy)
            .redelivered(true)
    };
    for expected in [Reason::Failed, Reason::GivenUp] {
        let received = received();
        let result = Box::pin(note(received.on(pool), KEY, BYTES)).await;
        assert_eq!(received.verdict(&result).reason(), expected, "{result:?}");
    }
    let letter = letters.list(&Filter::all(), 9).await.unwrap().remove(0);
    assert_eq!(
        (letter.key.as_deref(), &*letter.error, letter.attempts),
        (Some(KEY), TEXT, 2)
    );
    let filter = Filter::all().consumer("settings").key(KEY).settled();
    assert_eq!(letters.groups(&filter).await.unwrap()[0].letters, 1);
    let shown = letters.show(letter.id).await.unwrap().unwrap().received;
    assert_eq!((shown.payload(), shown.headers()), (BYTES, received().headers()));

    let worker = DeadLetters::worker(pool).policy(&policy);
    let worker = worker.on("settings", async |letter| {
        note(letter.source(), KEY, letter.payload()).await
    });
    assert_eq!(letters.replay(&Filter::all()).await.unwrap(), 1);
    assert_eq!(tally(Box::pin(worker.run_once()).await), [0, 1, 0]);
    assert!(letters.replay_corrected(letter.id, b"right").await.unwrap());
    assert_eq!(tally(Box::pin(worker.run_once()).await), [1, 0, 0]);

    let put = Box::pin(letters.put(Delivery::of("settings", TEXT), &received(), TEXT)).await;
    assert!(matches!(put, Ok(Put::Stored(_))), "{put:?}");
    assert_eq!(letters.archive(&Filter::all()).await.unwrap().letters, 1);
}

/// Refuses the first event that it gets.
#[derive(Default)]
struct Once(Mutex<Vec<Outgoing>>);

impl Publisher for Once {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let mut got = self.0.lock().unwrap();
        got.push(event.clone());
        if got.len() == 1 {
            Err(PublishError::refused(TEXT))
        } else {
            Ok(())
        }
    }
}

async fn events(pool: &Pool<Db>) {
    let outbox = Outbox::new(pool);
    let broker = std::sync::Arc::new(Once::default());
    let relay = outbox
        .relay(broker.clone())
        .attempts(1)
        .keep_sent(Duration::from_hours(1));
    let relay = relay.on_error(|error| assert!(error.to_string().ends_with(TEXT), "{error}"));
    let is_dead = async {
        while outbox.status().await.unwrap().dead == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let relayed = tokio::time::timeout(Duration::from_secs(40), Box::pin(relay.run(is_dead)));
    relayed.await.unwrap().unwrap();
    let filter = outbox::Filter::all().key(KEY).topic(TEXT);
    let dead = outbox.list(&filter, 9).await.unwrap().remove(0);
    assert!(dead.error.as_ref().unwrap().ends_with(TEXT), "{dead:?}");
    let padded = outbox::Filter::all().topic(format!("{TEXT} "));
    assert_eq!(outbox.count(&padded).await.unwrap(), 0);
    assert_eq!(outbox.retry(&filter).await.unwrap(), 1);
    assert_eq!(Box::pin(relay.flush()).await.unwrap(), 1);
    assert_eq!(outbox.resend(&filter).await.unwrap(), 1);
    assert_eq!(Box::pin(relay.keep_sent(Duration::ZERO).flush()).await.unwrap(), 1);
    outbox.discard(&filter.state(outbox::State::Sent)).await.unwrap();
    assert_eq!(outbox.count(&outbox::Filter::all()).await.unwrap(), 0);
    for event in broker.0.lock().unwrap().iter().chain([&dead.event]) {
        let header = event
            .headers()
            .find(|(name, _)| *name == "text")
            .map(|(_, value)| value);
        assert_eq!([Some(event.topic()), Some(event.name()), header], [Some(TEXT); 3]);
        assert_eq!((event.key(), event.payload()), (Some(KEY), BYTES));
    }
}

async fn effects(pool: &Pool<Db>) {
    assert!(idem::effects::set_namespace("test"));
    let delivery = Delivery::of("settings", "effect");
    let ledger = Ledger::new(pool);
    let call = |answer: Result<String, Failed>| {
        let effect = Effect::new("charge", Provider::once(), &TEXT.to_owned(), |call| async move {
            assert_eq!(call.request, TEXT);
            answer
        });
        Box::pin(delivery.effect(pool, effect))
    };
    call(Err(Failed::declined(TEXT))).await.unwrap_err();
    call(Err(Failed::indeterminate(TEXT))).await.unwrap_err();
    let entry = ledger.list(&idem::effects::Filter::all(), 9).await.unwrap().remove(0);
    assert_eq!(entry.error.as_deref(), Some(TEXT));
    let _ = ledger.settle(&entry.key, &TEXT.to_owned()).await.unwrap();
    assert_eq!(call(Ok(String::new())).await.unwrap().as_deref(), Some(TEXT));
    let done = Box::pin(delivery.once(pool, async |_: &mut Conn| anyhow::Ok(()))).await;
    assert!(done.unwrap().is_processed());
}
