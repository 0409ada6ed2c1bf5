//! The service on Redis with replicas.

use std::time::Duration;

use idem::outbox::{Filter, PublishError, Publisher as _};
use idem::{Event, Outbox};
use idem_consume::redis::Stream;
use idem_outbox::Redis;
use idem_tests::consuming::{database, until};
use idem_tests::own::MessageServer;
use idem_tests::{Fixture, Gateway};
use redis::sentinel::{SentinelClient, SentinelNodeConnectionInfo, SentinelServerType};
use redis::streams::StreamPendingReply;
use redis::{Client, FromRedisValue, InfoDict, RedisConnectionInfo, ToRedisArgs, cmd};
use sqlx::{PgPool, Postgres};
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use crate::trial::Trial;

const KEY: &str = "trial";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_the_service_reconnects_to_the_new_primary_after_a_failover() {
    let (old, new) = pair().await;
    let database = Fixture::<Postgres>::new().await;
    let address = Gateway::to(old.url()).await;
    let (trial, pool) = trial(&address.url, &database).await;
    let lock = strand_entries(&pool, &old).await;
    ask::<()>(old.url(), "FAILOVER", None::<&str>);
    until("the failover", async || info(&new, "role") == "master").await;
    lock.rollback().await.unwrap();
    let is_named = async || trial.stalls().await.contains("the server is a replica");
    until("the health to name the replica", is_named).await;
    address.move_to(new.url());
    trial.recovers("Redis's FAILOVER").await;
    trial.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_the_service_finds_the_new_primary_through_sentinel_after_a_kill() {
    let (mut old, new) = pair().await;
    let database = Fixture::<Postgres>::new().await;
    let mut down = block_in_place(|| MessageServer::sentinel(&old, ""));
    block_in_place(|| down.kill());
    let sentinel = block_in_place(|| MessageServer::sentinel(&old, ""));
    let url = format!("redis+sentinel://{},{}/main", host(&down), host(&sentinel));
    let (trial, pool) = trial(&url, &database).await;
    let lock = strand_entries(&pool, &old).await;
    // What has not reached the replica would be lost, as the guide says.
    ask::<()>(old.url(), "CLIENT", ("PAUSE", 600_000, "WRITE"));
    until("the replica", async || {
        info(&new, "master_repl_offset") == info(&old, "master_repl_offset")
    })
    .await;
    block_in_place(|| old.kill());
    ask::<()>(
        sentinel.url(),
        "SENTINEL",
        ("SET", "main", "down-after-milliseconds", 1000),
    );
    lock.rollback().await.unwrap();
    trial.recovers("the kill of Redis's primary").await;
    trial.finish().await;
}

/// An invalid URL is explained without showing the password.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sentinel_url_supports_credentials_and_a_database_number() {
    let primary = block_in_place(MessageServer::redis);
    let event = event().await;
    let open = block_in_place(|| MessageServer::sentinel(&primary, ""));
    let closed = block_in_place(|| MessageServer::sentinel(&primary, "requirepass s@cret"));
    ask::<()>(primary.url(), "ACL", ("SETUSER", "app", "on", ">p/ss,", "~*", "+@all"));
    let third = format!("{}/3", primary.url());
    let closed = host(&closed);
    ask::<()>(&third, "XGROUP", ("CREATE", KEY, "trial", 0, "MKSTREAM"));
    let url = format!("redis+sentinel://app:p%2Fss,@{closed}/main/3?sentinel_password=s%40cret");
    Redis::new(&url).publish(&event).await.unwrap();
    assert_eq!(ask::<u64>(&third, "XLEN", KEY), 1);
    doctor(Stream::new(&url, KEY, "trial")).await.unwrap();

    let client = || SentinelClient::build(vec![open.url()], "main", None, SentinelServerType::Master).unwrap();
    ask::<()>(primary.url(), "XGROUP", ("CREATE", KEY, "trial", 0, "MKSTREAM"));
    Redis::from_sentinel(client()).publish(&event).await.unwrap();
    doctor(Stream::from_sentinel(client(), KEY, "trial")).await.unwrap();

    for (url, words) in [
        (open.url().to_owned(), "the server is a Sentinel"),
        (format!("redis+sentinel://:secret@{closed}"), "lacks the name"),
        (format!("redis+sentinel://{closed}/main?password=secret"), "only takes"),
        (format!("redis+sentinel://:secret@{}/other", host(&open)), "not found"),
        ("redis+sentinel://:secret@/main".to_owned(), "URL"),
    ] {
        let error = doctor(Stream::new(url, KEY, "trial")).await.unwrap_err();
        assert!(error.contains(words) && !error.contains("secret"), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redis_user_denied_the_dangerous_acl_category_can_connect_through_a_sentinel_url() {
    let primary = block_in_place(MessageServer::redis);
    let sentinel = block_in_place(|| MessageServer::sentinel(&primary, ""));
    let rights = ("SETUSER", "app", "on", ">secret", "~*", "+@all", "-@dangerous");
    ask::<()>(primary.url(), "ACL", rights);
    ask::<()>(primary.url(), "XGROUP", ("CREATE", KEY, "trial", 0, "MKSTREAM"));
    let url = format!("redis+sentinel://app:secret@{}/main", host(&sentinel));
    let event = event().await;
    Redis::new(&url).publish(&event).await.unwrap();

    let (_database, pool) = database().await;
    let consumer = Trial::<Postgres>::consumer(Stream::new(&url, KEY, "trial").declare());
    let received = CancellationToken::new();
    let signal = received.clone();
    let handler = move |_| {
        signal.cancel();
        std::future::ready(anyhow::Ok(()))
    };
    let done = until("the entry", async || received.is_cancelled());
    consumer.run(&pool, done, handler).await.unwrap();

    let login = RedisConnectionInfo::default()
        .set_username("app")
        .set_password("secret");
    let node = SentinelNodeConnectionInfo::default().set_redis_connection_info(login);
    let client = SentinelClient::build(vec![sentinel.url()], "main", Some(node), SentinelServerType::Master);
    let error = Redis::from_sentinel(client.unwrap()).publish(&event).await.unwrap_err();
    assert!(error.to_string().contains("needs a user with `+role`"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_warns_if_the_primary_accepts_writes_without_its_replicas() {
    let (primary, _replica) = pair().await;
    let stream = || Stream::new(primary.url(), KEY, "trial").declare();
    let found = doctor(stream()).await.unwrap();
    assert!(
        matches!(&found[..], [finding] if finding.contains("min-replicas-to-write")),
        "{found:?}"
    );
    ask::<()>(primary.url(), "CONFIG", ("SET", "min-replicas-to-write", 1));
    assert_eq!(doctor(stream()).await.unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_cluster_is_refused_with_an_explicit_error() {
    let buses = [(); 2].map(|()| idem_tests::own::free_port().to_string());
    let node = |bus| MessageServer::redis_with(&["--cluster-enabled", "yes", "--cluster-port", bus]);
    let (owner, other) = block_in_place(|| (node(&buses[0]), node(&buses[1])));
    ask::<()>(owner.url(), "CLUSTER", ("ADDSLOTSRANGE", 0, 16383));
    let address = host(&owner).split_once(':').unwrap();
    ask::<()>(other.url(), "CLUSTER", ("MEET", address, &buses[0]));
    let is_up = |node: &MessageServer| ask::<String>(node.url(), "CLUSTER", "INFO").contains("cluster_state:ok");
    until("the cluster", async || is_up(&owner) && is_up(&other)).await;

    let consumer = Stream::new(other.url(), KEY, "trial").declare();
    let (_database, pool) = database().await;
    let never = tokio::time::sleep(Duration::from_mins(2));
    let ran = Trial::<Postgres>::consumer(consumer).run(&pool, never, async |_| anyhow::Ok(()));
    let error = format!("{:#}", anyhow::Error::from(ran.await.unwrap_err()));
    assert!(error.contains("Redis Cluster, which is not supported"), "{error}");
    let answer = Redis::new(other.url()).publish(&event().await).await;
    let is_named =
        matches!(&answer, Err(PublishError::Unavailable(cause)) if cause.to_string().contains("Redis Cluster"));
    assert!(is_named, "{answer:?}");
    // Some providers run a single shard, or a proxy, in the mode of a cluster.
    doctor(Stream::new(owner.url(), KEY, "trial").declare()).await.unwrap();
}

/// A primary, and a replica that has caught up.
async fn pair() -> (MessageServer, MessageServer) {
    let primary = block_in_place(|| MessageServer::redis_with(&["--repl-diskless-sync-delay", "0"]));
    let (ip, port) = host(&primary).split_once(':').unwrap();
    let replica = block_in_place(|| MessageServer::redis_with(&["--replicaof", ip, port]));
    until("the replica", async || {
        info(&replica, "master_link_status") == "up" && info(&primary, "slave0").contains("online")
    })
    .await;
    (primary, replica)
}

/// No claim runs out during the trial, so the service has to take its entries back by itself.
async fn trial(url: &str, database: &Fixture<Postgres>) -> (Trial<Postgres>, PgPool) {
    let direct = database.pool(4).await;
    let pool = database.pool(16).await;
    let mut trial = Trial::new(&direct, KEY).await;
    let stream = Stream::new(url, KEY, "trial").declare();
    let stream = stream.claim_after(Duration::from_hours(1));
    trial.run(trial.service(&pool, stream, Redis::new(url))).await;
    (trial, direct)
}

/// Has the service hold entries until the transaction ends, some of them behind others of their key.
async fn strand_entries(pool: &PgPool, primary: &MessageServer) -> sqlx::PgTransaction<'static> {
    let mut lock = pool.begin().await.unwrap();
    sqlx::raw_sql("LOCK applied IN SHARE MODE")
        .execute(&mut *lock)
        .await
        .unwrap();
    let pending = || ask::<StreamPendingReply>(primary.url(), "XPENDING", (KEY, "trial")).count();
    until("pending entries", async || pending() > 16).await;
    lock
}

async fn event() -> idem::outbox::Outgoing {
    let database = Fixture::<Postgres>::new().await;
    let pool = database.pool(2).await;
    let outbox = Outbox::new(&pool);
    outbox.migrate().await.unwrap();
    let mut transaction = pool.begin().await.unwrap();
    idem::publish(&mut transaction, Event::new(KEY, &1)).await.unwrap();
    transaction.commit().await.unwrap();
    outbox.list(&Filter::all(), 1).await.unwrap().remove(0).event
}

/// The doctor's findings, or its error with all causes.
async fn doctor(stream: Stream) -> Result<Vec<String>, String> {
    let found = Trial::<Postgres>::consumer(stream).doctor().await;
    let found = found.map_err(|error| format!("{:#}", anyhow::Error::from(error)))?;
    Ok(found.iter().map(ToString::to_string).collect())
}

fn host(server: &MessageServer) -> &str {
    server.url().trim_start_matches("redis://")
}

fn info(server: &MessageServer, name: &str) -> String {
    let all: InfoDict = ask(server.url(), "INFO", "replication");
    all.get(name).unwrap_or_default()
}

fn ask<T: FromRedisValue>(url: &str, command: &str, arguments: impl ToRedisArgs) -> T {
    let asking = || {
        cmd(command)
            .arg(arguments)
            .query(&mut Client::open(url)?.get_connection()?)
    };
    block_in_place(asking).unwrap()
}
