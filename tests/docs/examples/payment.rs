//! Runs `payment` as its readers do, and asks its provider what the story does not.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;

use idem_tests::examples::{Process, build};
use serde_json::{Value, json};

static PAYMENT: LazyLock<PathBuf> = LazyLock::new(|| build("payment"));

#[test]
fn the_payment_example_charges_each_order_once() {
    // One pipe keeps the lines of both processes in order, and closes only once the provider has ended, too.
    let (reader, writer) = std::io::pipe().unwrap();
    let mut example = Command::new(&*PAYMENT)
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .spawn()
        .unwrap();
    let printed = std::io::read_to_string(reader).unwrap();
    assert!(example.wait().unwrap().success(), "{printed}");
    assert_eq!(printed, STORY);
}

const STORY: &str = "\
1. A duplicate never calls
      provider: charge 3AK99F: 200, CHARGED
   processed: ch_1 for 100 cents
   duplicate
2. A rejection that is not stored keeps its key
      provider: charge 7K8D6T: 429, not stored
   redeliver: the effect `charge` was rejected: 429 Too Many Requests
      provider: charge 7K8D6T: 200, CHARGED
   processed: ch_2 for 200 cents
3. A declined card gets a new key when its dead letter is replayed
      provider: charge 5TMX40: 402, declined
   dead letter: the effect `charge` was rejected: 402 Payment Required
      provider: charge 28YT93: 200, CHARGED
   processed: ch_3 for 300 cents
4. After a stored 500, only `find` helps
      provider: charge 4GGTW4: 500, but CHARGED
   redeliver: the effect `charge` has an unknown outcome: 500 Internal Server Error
      provider: search 4GGTW4: 0 found
   redeliver: an earlier call of this message's effect may still be under way; let the broker redeliver it later
   (a minute passes)
      provider: search 4GGTW4: 1 found
   processed: ch_4 for 400 cents
5. An answer arrives after the lease has ended
      provider: charge 6E8NT5: 200, CHARGED, in 45 seconds
   (40 seconds pass, and a second worker takes over)
      provider: search 6E8NT5: 0 found
      provider: charge 6E8NT5: 409, the first request is still running
   redeliver: the effect `charge` has an unknown outcome: 409 Conflict
   (the first worker gets its answer)
   processed: ch_5 for 500 cents
   duplicate
6. A worker dies, and the next one sends the stored request
      provider: charge 63EKWZ: 200, CHARGED, in 45 seconds
   (the worker dies, and a new release raises the price)
      provider: search 63EKWZ: 0 found
      provider: charge 63EKWZ: 200, the stored answer
   processed: ch_6 for 600 cents
7. A worker dies, and the provider forgets the key
      provider: charge 240K2T: 200, CHARGED, in 45 seconds
   (the worker dies, and two days pass)
      provider: search 240K2T: 1 found
   processed: ch_7 for 700 cents
8. After a stored 400, a corrected request gets a new key
      provider: charge 61M5QB: 400, stored
   dead letter: the effect `charge` was rejected: 400 Bad Request
      provider: charge 7N5BQ8: 200, CHARGED
   processed: ch_8 for 800 cents
OK: each of the 8 orders has one charge and one receipt.
";

#[test]
fn the_fake_payment_provider_charges_again_once_an_idempotency_key_expires() {
    let mut provider = Process::start(
        Command::new(&*PAYMENT).arg("provider").stdin(Stdio::piped()),
        "provider",
    );
    let address = provider.wait_for("its address", |_| true).to_owned();
    let charge = |key, card, cents| {
        let parameters = json!({ "card": card, "cents": cents, "reference": key });
        let (status, body) = post(&address, "/v1/charges", key, &parameters);
        format!("{status} {}", body["id"].as_str().unwrap_or("-"))
    };
    assert_eq!(charge("a", "visa", 0), "400 -");
    assert_eq!([charge("a", "visa", 5), charge("a", "visa", 5)], ["200 ch_1"; 2]);
    assert_eq!(charge("a", "visa", 6), "400 -");
    assert_eq!([charge("b", "empty", 5), charge("b", "empty", 5)], ["402 -"; 2]);
    assert_eq!([charge("d", "unknown", 5), charge("d", "visa", 5)], ["400 -"; 2]);
    assert_eq!([charge("c", "faulty", 5), charge("c", "faulty", 5)], ["500 -"; 2]);
    post(&address, "/test/clock", "none", &json!(24 * 60 * 60 - 1));
    assert_eq!(charge("a", "visa", 5), "200 ch_1");
    post(&address, "/test/clock", "none", &json!(1));
    assert_eq!(charge("a", "visa", 5), "200 ch_3", "the 500 has charged, once");
}

fn post(address: &str, path: &str, key: &str, body: &Value) -> (String, Value) {
    let mut stream = TcpStream::connect(address).unwrap();
    let body = body.to_string();
    let request = format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nIdempotency-Key: {key}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    (head.split(' ').nth(1).unwrap().to_owned(), body.parse().unwrap())
}
