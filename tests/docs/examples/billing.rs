//! Runs `examples/billing.rs` without a server, and as three replicas on PostgreSQL that are stopped and killed.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant, SystemTime};

use hmac::{Hmac, KeyInit as _, Mac as _};
use idem::effects::{Filter, Ledger};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::examples::{PATIENCE, Process, build, outside_cargo, text};
use serde_json::json;
use sqlx::{PgPool, Postgres};

fn start(program: &Path, url: Option<&str>, name: &str) -> (Process, SocketAddr) {
    start_with_admin(program, url, name, "127.0.0.1:0")
}

fn start_with_admin(program: &Path, url: Option<&str>, name: &str, admin: &str) -> (Process, SocketAddr) {
    let mut command = Command::new(program);
    command.env("LISTEN", "127.0.0.1:0").env("ADMIN", admin);
    for name in ["DATABASE_URL", "API_TOKEN", "WEBHOOK_SECRET", "WAIVE", "ROLE"] {
        command.env_remove(name);
    }
    if let Some(url) = url {
        command.env("DATABASE_URL", url).env("WAIVE", "durability");
        command.env("API_TOKEN", "demo").env("WEBHOOK_SECRET", "whsec_demo");
    }
    let mut process = Process::start(&mut command, name);
    let line = process.wait_for("the address", |line| line.contains("the service listens"));
    let address = line.split_once("address=").unwrap().1.parse().unwrap();
    process.wait_for("the start", |line| line.contains("the service has started"));
    (process, address)
}

/// The answer's status, or `None` if the connection has failed.
fn send(address: SocketAddr, request: &str) -> Option<u16> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(request.as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    answer.get(9..12)?.parse().ok()
}

fn post(path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!(
        "POST {path} HTTP/1.0\r\n{headers}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n{body}"
    )
}

fn api(path: &str, key: &str, body: &str) -> String {
    post(
        path,
        &format!("authorization: Bearer demo\r\nidempotency-key: {key}"),
        body,
    )
}

fn issue(id: &str) -> String {
    let invoice = json!({"id": id, "email": "ann@example.org", "cents": 500});
    api("/invoices", id, &invoice.to_string())
}

fn pay(id: &str) -> String {
    api(&format!("/invoices/{id}/payments"), id, "")
}

fn transfer(id: &str, invoice: &str) -> String {
    let body = json!({"id": id, "type": "transfer.received", "client": "api", "invoice": invoice, "cents": 1});
    let body = body.to_string();
    let time = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let mac = Hmac::<sha2::Sha256>::new_from_slice(b"whsec_demo").unwrap();
    let mut header = format!("stripe-signature: t={time},v1=");
    for byte in mac.chain_update(format!("{time}.{body}")).finalize().into_bytes() {
        write!(header, "{byte:02x}").unwrap();
    }
    post("/webhooks", &header, &body)
}

#[test]
fn the_billing_example_runs_without_a_database_server_until_ctrl_c() {
    let (mut billing, address) = start(&build("billing"), None, "billing");
    let requests = [issue("a"), issue("a"), pay("a"), pay("a"), transfer("t", "a")];
    let statuses = requests.map(|request| send(address, &request).unwrap());
    assert_eq!(statuses, [201, 201, 201, 201, 204]);
    assert_eq!(send(address, &pay("a").replace("demo", "guess")), Some(401));
    billing.signal("INT");
    let lines = billing.wait();
    assert_eq!(lines.iter().filter(|line| line.contains("made a charge")).count(), 1);
    assert!(!lines.iter().any(|line| line.contains("WARN")), "{lines:?}");
    assert!(!lines.iter().any(|line| line.contains("finding")), "{lines:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p16_after_sigterm_the_billing_example_reports_not_ready_but_still_answers_requests() {
    let program = build("billing");
    let fixture = Fixture::<Postgres>::new().await;
    for url in [None, Some(fixture.url.as_str())] {
        let admin = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
        let (mut billing, address) = start_with_admin(&program, url, "billing", &admin.to_string());
        let readiness = || send(admin, "GET /readyz HTTP/1.0\r\n\r\n");
        assert_eq!(readiness(), Some(200));
        billing.signal("TERM");
        billing.wait_for("the stop", |line| line.contains("the service is stopping"));
        assert_eq!(readiness(), Some(503));
        for request in [issue("a"), pay("a"), transfer("t", "a")] {
            assert!(matches!(send(address, &request), Some(201 | 204)), "{request}");
        }
        assert!(billing.wait().last().unwrap().contains("the service has stopped"));
    }
}

#[test]
fn the_billing_examples_own_tests_pass() {
    let mut cargo = Command::new(env!("CARGO"));
    let cargo = outside_cargo(&mut cargo).args(["test", "--locked", "--workspace", "--all-features"]);
    let output = cargo.args(["--example", "billing"]).output().unwrap();
    let stdout = text(&output.stdout);
    let stderr = text(&output.stderr);
    assert!(output.status.success(), "{stdout}{stderr}");
    assert!(stdout.contains("gets_a_reminder_after_three_days ... ok"), "{stdout}");
}

/// A load balancer, and what its clients were told.
#[derive(Default)]
struct Traffic {
    replicas: Mutex<[Option<SocketAddr>; 3]>,
    turn: AtomicUsize,
    is_over: AtomicBool,
    paid: Mutex<BTreeSet<String>>,
    accepted: Mutex<BTreeSet<String>>,
}

impl Traffic {
    fn send(&self, request: &str) -> Option<u16> {
        let replica = self.replicas.lock().unwrap()[self.turn.fetch_add(1, SeqCst) % 3];
        let status = send(replica?, request);
        assert!(
            matches!(status, None | Some(201 | 204 | 409 | 503)),
            "{status:?}: {request}"
        );
        status
    }

    fn repeat_until_created(&self, request: &str) {
        let start = Instant::now();
        while self.send(request) != Some(201) {
            assert!(start.elapsed() < 2 * PATIENCE, "{request}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    fn buy(&self, client: usize) {
        for number in (0..).take_while(|_| !self.is_over.load(SeqCst)) {
            let id = format!("in-{client}-{number}");
            for request in [issue(&id), pay(&id), pay(&id)] {
                self.repeat_until_created(&request);
            }
            self.paid.lock().unwrap().insert(id);
        }
    }

    /// Asks for each payment once, and never returns for its answer.
    fn buy_and_leave(&self, client: usize) {
        for number in (0..).take_while(|_| !self.is_over.load(SeqCst)) {
            let id = format!("gone-{client}-{number}");
            self.repeat_until_created(&issue(&id));
            self.send(&pay(&id));
        }
    }

    /// Sends every other webhook twice, whatever the answers are.
    fn notify(&self, client: usize) {
        for number in (0..).take_while(|_| !self.is_over.load(SeqCst)) {
            let id = format!("evt-{client}-{}", number * 2 / 3);
            if self.send(&transfer(&id, "account")) == Some(204) {
                self.accepted.lock().unwrap().insert(format!("stripe:{id}"));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Selects the invoices whose charge has been without an answer for longer than the provider takes, or was called again.
const CUT_OFF: &str = "SELECT p.invoice FROM provider_actions AS p JOIN idem_effects AS e ON e.effect_key = p.key \
    WHERE p.calls > 1 OR e.state = 'started' AND e.first_at < date_part('epoch', now()) * 1000 - 1000";

async fn column(pool: &PgPool, select: &'static str) -> Vec<String> {
    let mut column: Vec<String> = sqlx::query_scalar(select).fetch_all(pool).await.unwrap();
    column.sort();
    column
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_each_webhook_and_card_payment_is_booked_once_while_replicas_are_killed() {
    let program = build("billing");
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    let traffic = Arc::new(Traffic::default());
    let launch = |index: usize| {
        let (process, address) = start(&program, Some(&fixture.url), &format!("replica {index}"));
        traffic.replicas.lock().unwrap()[index] = Some(address);
        process
    };
    let mut replicas = [0, 1, 2].map(launch);
    traffic.repeat_until_created(&issue("account"));
    let clients = [0, 1, 2, 3, 4, 5, 6, 7].map(|client| {
        let traffic = Arc::clone(&traffic);
        let work = if client < 2 { Traffic::notify } else { Traffic::buy };
        std::thread::spawn(move || work(&traffic, client))
    });

    // The faults go on until a kill has fallen between a charge and its answer.
    for round in 0.. {
        assert!(round < 100, "no kill has cut a call off");
        if round >= 6 && !column(&pool, CUT_OFF).await.is_empty() {
            break;
        }
        let progress = || {
            (
                traffic.paid.lock().unwrap().len(),
                traffic.accepted.lock().unwrap().len(),
            )
        };
        let before = progress();
        until("traffic", async || {
            progress().0 > before.0 + 5 && progress().1 > before.1 + 5
        })
        .await;
        let index = round % 3;
        traffic.replicas.lock().unwrap()[index] = None;
        if round % 2 == 0 {
            replicas[index].kill();
        } else {
            // After SIGTERM, each round would wait for the drain.
            replicas[index].signal("INT");
            let lines = replicas[index].wait();
            assert!(lines.last().unwrap().contains("the service has stopped"));
        }
        replicas[index] = launch(index);
    }
    traffic.is_over.store(true, SeqCst);
    for client in clients {
        client.join().unwrap();
    }
    let waiting = "SELECT message_id FROM idem_inbox";
    until("an empty inbox", async || column(&pool, waiting).await.is_empty()).await;

    let paid = Vec::from_iter(traffic.paid.lock().unwrap().clone());
    assert_eq!(column(&pool, "SELECT invoice FROM provider_actions").await, paid);
    let by_card = "SELECT invoice FROM payments WHERE source LIKE 'ch-%'";
    assert_eq!(column(&pool, by_card).await, paid);
    let booked = column(&pool, "SELECT source FROM payments WHERE invoice = 'account'").await;
    assert!(booked.is_sorted_by(|a, b| a < b), "a webhook was booked twice");
    let accepted = traffic.accepted.lock().unwrap().clone();
    let lost: Vec<_> = accepted.iter().filter(|id| !booked.contains(id)).collect();
    assert!(lost.is_empty(), "{lost:?}");
    assert_eq!(column(&pool, "SELECT consumer FROM idem_dead_letters").await, [""; 0]);
    println!("{} cards, {} webhooks", paid.len(), accepted.len());
}

#[tokio::test(flavor = "multi_thread")]
async fn p13_each_charge_is_recorded_once_when_replicas_are_killed_and_clients_do_not_retry() {
    let program = build("billing");
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    let traffic = Arc::new(Traffic::default());
    let launch = |index: usize| {
        let (process, address) = start(&program, Some(&fixture.url), &format!("replica {index}"));
        traffic.replicas.lock().unwrap()[index] = Some(address);
        process
    };
    let mut replicas = [0, 1, 2].map(launch);
    let mut clients = Vec::new();
    for client in 0..9 {
        let traffic = Arc::clone(&traffic);
        clients.push(std::thread::spawn(move || match client % 3 {
            0 => traffic.buy_and_leave(client),
            _ => traffic.buy(client),
        }));
    }

    // The kills go on until they have cut off several charges that no client comes back for.
    let select_charged = "SELECT invoice FROM provider_actions WHERE action = 'charge'";
    for round in 0.. {
        assert!(round < 100, "too few kills have cut a call off");
        let cut_off = column(&pool, CUT_OFF).await;
        if round >= 9 && cut_off.iter().filter(|id| id.starts_with("gone-")).count() >= 3 {
            break;
        }
        let before = column(&pool, select_charged).await.len();
        until("traffic", async || {
            column(&pool, select_charged).await.len() > before + 10
        })
        .await;
        let index = round % 3;
        replicas[index].kill();
        traffic.replicas.lock().unwrap()[index] = None;
        replicas[index] = launch(index);
    }
    traffic.is_over.store(true, SeqCst);
    for client in clients {
        client.join().unwrap();
    }
    let waiting = "SELECT message_id FROM idem_inbox";
    until("an empty inbox", async || column(&pool, waiting).await.is_empty()).await;

    let invoices = column(&pool, select_charged).await;
    assert!(invoices.is_sorted_by(|a, b| a < b), "a card was charged twice");
    let charges = column(&pool, "SELECT invoice || ' ch-' || key FROM provider_actions").await;
    let payments = column(&pool, "SELECT invoice || ' ' || source FROM payments").await;
    assert_eq!(payments, charges);
    assert_eq!(
        column(&pool, "SELECT id FROM invoices WHERE due <> 500").await,
        invoices
    );
    assert_eq!(column(&pool, "SELECT consumer FROM idem_dead_letters").await, [""; 0]);
    // A call that was cut off before it reached the provider stays open, but no charge does.
    let open = Ledger::new(&pool).list(&Filter::all(), 1000).await.unwrap();
    for entry in &open {
        let key = entry.key.to_string();
        assert!(!charges.iter().any(|charge| charge.ends_with(&key)), "{entry:?}");
    }
    let cut_off = column(&pool, CUT_OFF).await.len();
    println!(
        "{} charges, {cut_off} cut off, {} never sent",
        charges.len(),
        open.len()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_the_billing_examples_worker_books_what_its_web_process_has_accepted() {
    let program = build("billing");
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(1).await;
    let start_as = |role| {
        let mut command = Command::new(&program);
        command
            .env("ROLE", role)
            .env("LISTEN", "127.0.0.1:0")
            .env("ADMIN", "127.0.0.1:0");
        command.env("DATABASE_URL", &fixture.url).env("WAIVE", "durability");
        command.env("API_TOKEN", "demo").env("WEBHOOK_SECRET", "whsec_demo");
        Process::start(&mut command, role)
    };
    let mut web = start_as("web");
    let line = web.wait_for("the address", |line| line.contains("the service listens"));
    let address = line.split_once("address=").unwrap().1.parse().unwrap();
    web.wait_for("the start", |line| line.contains("the service has started"));
    assert_eq!(send(address, &issue("a")), Some(201));
    assert_eq!(send(address, &transfer("t", "a")), Some(204));
    let booked = || column(&pool, "SELECT invoice FROM payments");
    assert_eq!(booked().await, [""; 0]);

    let mut worker = start_as("worker");
    until("the booking", async || booked().await == ["a"]).await;
    for process in [&mut web, &mut worker] {
        process.signal("INT");
        let lines = process.wait();
        assert!(!lines.iter().any(|line| line.contains("WARN")), "{lines:?}");
    }
}
