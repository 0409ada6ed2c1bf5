//! A failure that may pass does not give its message up at once, and is not taken for an outage.

use idem::error::Marked;
use idem::failures::Rule;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::world::*;

/// Starts an HTTP server that reads a request and sends this answer. It then hangs up, or stays silent.
pub(super) async fn peer(answer: &'static str, hangs_up: bool) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let mut open = Vec::new();
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut lines = BufReader::new(&mut stream).lines();
            while lines.next_line().await.is_ok_and(|line| line.is_some_and(|line| !line.is_empty())) {}
            stream.write_all(answer.as_bytes()).await.ok();
            if !hangs_up {
                open.push(stream);
            }
        }
    });
    url
}

pub(super) async fn request(url: &str, timeout: Duration) -> reqwest::Result<u32> {
    let client = reqwest::Client::builder().no_proxy().timeout(timeout).build()?;
    client.post(url).send().await?.error_for_status()?.json().await
}

const BRIEF: Duration = Duration::from_millis(30);
pub(super) const AMPLE: Duration = Duration::from_mins(1);

#[idempotent(key = "id", consumer = "notices", attempts = 3)]
async fn notify(#[tx] tx: &mut Conn, id: &str, url: &str, timeout: Duration) -> anyhow::Result<()> {
    request(url, timeout).await?;
    act(tx, id, "succeed").await
}

#[tokio::test]
async fn p15_each_request_that_times_out_or_whose_peer_hangs_up_counts_as_an_attempt() {
    let head = "HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n";
    for (answer, hangs_up, timeout) in [("", false, BRIEF), (head, false, BRIEF), ("", true, AMPLE)] {
        let world = World::new().await;
        let url = peer(answer, hangs_up).await;
        for expected in [Reason::Failed, Reason::Failed, Reason::GivenUp] {
            // So many failures in a row would open the circuit.
            for id in ["a", "b", "c", "d"] {
                let received = world.received(id);
                let result = Box::pin(notify(received.on(&world.pool), id, &url, timeout)).await;
                assert_eq!(received.verdict(&result).reason(), expected, "{result:?}");
            }
        }
        assert!(world.policy.outages().is_empty());
    }
}

#[super::only_on(postgres)]
#[tokio::test]
async fn p4_a_requests_timeout_is_transient_and_its_status_a_bad_answer_or_a_mark_is_permanent() {
    let late = request(&peer("", false).await, BRIEF).await.unwrap_err();
    assert!(idem::is_transient(&late));
    assert!(!idem::is_transient(&Marked::permanent(late)));
    for answer in [
        "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n",
        "HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{",
    ] {
        let error = request(&peer(answer, false).await, AMPLE).await.unwrap_err();
        assert!(!idem::is_transient(&error), "{error:?}");
    }
    assert!(!idem::is_transient(&*anyhow::anyhow!("operation timed out")));
}

#[super::only_on(postgres)]
#[tokio::test]
async fn p13_a_call_that_is_rejected_after_a_connect_timeout_waits_like_a_refused_connection() {
    use idem::effects::{Effect, Failed, Provider};

    struct NeverResolves;
    impl reqwest::dns::Resolve for NeverResolves {
        fn resolve(&self, _: reqwest::dns::Name) -> reqwest::dns::Resolving {
            Box::pin(std::future::pending())
        }
    }

    let world = World::new().await;
    let _ = idem::effects::set_namespace("test");
    idem::Tenant::new(world.fixture.name()).unwrap().assign(&world.pool).unwrap();
    let client = reqwest::Client::builder().no_proxy().dns_resolver(NeverResolves).connect_timeout(BRIEF).build().unwrap();
    let call = async |_| client.post("http://localhost/").send().await.map(drop).map_err(Failed::rejected);
    let effect = Effect::new("charge", Provider::once(), &1, call);
    let result = Delivery::of("billing", "a").effect(&world.pool, effect).await.map(drop);
    assert!(result.as_ref().is_err_and(Error::is_transient), "{result:?}");
    assert_eq!(world.received("a").verdict(&result).reason(), Reason::Undecided);
}

#[super::only_on(postgres)]
#[tokio::test]
async fn p4_a_division_by_zero_in_the_rest_of_a_dropped_stream_is_the_bodys_permanent_error() {
    use futures_util::TryStreamExt as _;

    async fn read_first_row(tx: &mut Conn) -> sqlx::Result<()> {
        let mut rows = sqlx::query("SELECT 1 / (3 - n) FROM generate_series(1, 3) AS n").fetch(tx);
        rows.try_next().await.map(drop)
    }

    let world = World::new().await;
    let mut worker = idem::Worker::new(&world.pool);
    let mut outer = world.pool.begin().await.unwrap();
    let in_savepoint = async |tx: &mut Conn| idem::savepoint(tx, read_first_row).await;
    for result in [
        idem::once(&world.pool, "streams", "a", read_first_row).await,
        idem::once(&mut worker, "streams", "b", read_first_row).await,
        idem::once(&mut outer, "streams", "c", read_first_row).await,
        idem::once(&world.pool, "streams", "d", in_savepoint).await,
    ] {
        let error = result.unwrap_err();
        assert!(!idem::is_transient(&error), "{error:?}");
        assert_eq!(error.as_database_error().unwrap().code().unwrap(), "22012");
    }
    outer.commit().await.unwrap();
    assert_eq!(world.rows("processed_messages").await, 0);
}

const INSERT: &str = "INSERT INTO customers VALUES (1)";

async fn world_with_a_customer() -> World {
    let world = World::new().await;
    world.run("CREATE TABLE customers (id integer PRIMARY KEY)").await;
    world.run(INSERT).await;
    world
}

#[tokio::test]
async fn p15_a_message_that_lost_a_race_for_a_unique_key_is_applied_at_its_second_attempt() {
    let world = world_with_a_customer().await;
    assert_eq!(world.deliver("a", INSERT).await, Reason::Failed);
    assert_eq!(world.redeliver("a", "succeed").await, Reason::Done);
    assert_eq!(world.effects().await, ["a"]);
}

#[tokio::test]
async fn p15_three_true_unique_violations_become_three_letters_of_two_attempts() {
    let world = world_with_a_customer().await;
    for expected in [Reason::Failed, Reason::GivenUp] {
        for id in ["a", "b", "c"] {
            assert_eq!(world.deliver(id, INSERT).await, expected);
        }
    }
    let attempts: Vec<_> = world.list().await.iter().map(|letter| letter.attempts).collect();
    assert_eq!(attempts, [2, 2, 2]);
    assert!(world.policy.outages().is_empty());
}

#[idempotent(key = "id", consumer = "single", attempts = 1)]
async fn insert_once(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
    act(tx, id, INSERT).await
}

#[idempotent(key = "id", consumer = "marked", attempts = 3)]
async fn insert_marked(#[tx] tx: &mut Conn, id: &str) -> anyhow::Result<()> {
    sqlx::query(INSERT).execute(tx).await.map_err(Marked::permanent)?;
    Ok(())
}

#[tokio::test]
async fn p15_a_unique_violation_is_final_after_another_failure_with_one_attempt_or_under_a_mark_or_a_rule() {
    let mut world = world_with_a_customer().await;
    assert_eq!(world.deliver("a", "fail").await, Reason::Failed);
    assert_eq!(world.deliver("a", INSERT).await, Reason::GivenUp);

    Box::pin(insert_once(world.received("b").on(&world.pool), "b")).await.unwrap_err();
    Box::pin(insert_marked(world.received("c").on(&world.pool), "c")).await.unwrap_err();
    world.policy = Policy::new().on::<sqlx::Error>(|_| Some(Rule::GiveUp));
    assert_eq!(world.deliver("d", INSERT).await, Reason::GivenUp);
    assert_eq!(world.list().await.len(), 4);
}

#[super::only_on(postgres, mysql)]
#[tokio::test]
async fn p15_a_user_without_rights_on_the_tables_of_attempts_is_told_the_missing_grant() {
    let world = World::new().await;
    let schema = world.fixture.name();
    let user = &schema[..24];
    let is_postgres = world.fixture.url.starts_with("postgres");
    let login = if is_postgres {
        world.run(&format!("CREATE USER {user} PASSWORD 'secret'; GRANT USAGE ON SCHEMA {schema} TO {user}")).await;
        format!("{user}:secret")
    } else {
        world.run(&format!("CREATE USER {user}")).await;
        user.to_owned()
    };
    let grant = async |table: &str| world.run(&format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {user}")).await;
    for table in ["processed_messages", "idem_format", "effects"] {
        grant(table).await;
    }
    let (protocol, rest) = world.fixture.url.split_once("://").unwrap();
    let url = format!("{protocol}://{login}@{}", rest.split_once('@').unwrap().1);
    let pool = world.fixture.options(1).connect(&url).await.unwrap();

    let received = world.received("a").redelivered(true);
    let errors = [
        idem::migrate(&pool).await.unwrap_err().to_string(),
        Box::pin(bill(received.on(&pool), "a", "succeed")).await.unwrap_err().to_string(),
    ];
    for error in errors {
        assert!(error.contains("grant SELECT, INSERT, UPDATE and DELETE"), "{error}");
        assert!(!error.contains("GRANT CREATE"), "{error}");
        for table in error.split('`').filter(|word| word.starts_with("idem_") && *word != schema) {
            grant(table).await;
        }
    }

    idem::migrate(&pool).await.unwrap();
    Box::pin(bill(world.received("a").on(&pool), "a", "refuse")).await.unwrap_err();
    assert_eq!(world.list().await.len(), 1);
    if is_postgres {
        world.run(&format!("DROP OWNED BY {user}")).await;
    }
    world.run(&format!("DROP USER {user}")).await;
}
