//! Runs the examples `seaorm` and `idempotency_key` as their readers do.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;

use idem_tests::examples::{PATIENCE, Process, build, succeeded};

#[test]
fn the_seaorm_example_bills_each_order_once() {
    let output = Command::new(build("seaorm")).output().unwrap();
    let expected = [
        "order o-1: Processed(1)",
        "order o-2: Processed(2)",
        "order o-1: Duplicate",
        "invoice 1: alice owes 1200 cents",
        "invoice 2: bob owes 800 cents",
    ];
    assert_eq!(succeeded(&output).lines().collect::<Vec<_>>(), expected);
}

/// A stored response is only replayed to the client that sent the request.
#[test]
fn the_idempotency_key_example_debits_once_for_a_repeated_request() {
    let mut command = Command::new(build("idempotency_key"));
    command.env("API_TOKEN", "open-sesame").env("LISTEN", "127.0.0.1:0");
    let mut service = Process::start(&mut command, "idempotency_key");
    let line = service.wait_for("the address", |line| line.starts_with("listening on "));
    let address = line.strip_prefix("listening on http://").unwrap();
    for (token, key, cents, status, is_replayed, body) in [
        ("open-sesame", "k1", 30, 200, false, r#"{"balance":70}"#),
        ("open-sesame", "k1", 30, 200, true, r#"{"balance":70}"#),
        ("guess", "k1", 30, 401, false, ""),
        ("open-sesame", "k2", 80, 402, false, ""),
        ("open-sesame", "k3", 70, 200, false, r#"{"balance":0}"#),
    ] {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let request = format!(
            "POST /debits HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nAuthorization: Bearer {token}\r\n\
             Idempotency-Key: \"{key}\"\r\nContent-Type: application/json\r\nContent-Length: 12\r\n\r\n{{\"cents\":{cents}}}"
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{answer}");
        assert_eq!(answer.contains("idempotent-replayed: true"), is_replayed, "{answer}");
        assert!(answer.ends_with(&format!("\r\n\r\n{body}")), "{answer}");
    }
}
