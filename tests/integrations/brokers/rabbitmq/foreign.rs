//! Messages that RabbitMQ accepts from other clients, and that lapin can neither send nor parse.

use idem_consume_tests::Kind;
use lapin::uri::AMQPUri;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::Watched;
use crate::stage::{Rabbit, World};

const BINARY: &[u8] = b"\xff\xfe\0a";

/// The flags of the properties.
const HEADERS: u16 = 1 << 13;
const CORRELATION_ID: u16 = 1 << 10;
const MESSAGE_ID: u16 = 1 << 7;
const APP_ID: u16 = 1 << 3;

fn short(bytes: &[u8]) -> Vec<u8> {
    [&[u8::try_from(bytes.len()).unwrap()], bytes].concat()
}

fn long(bytes: &[u8]) -> Vec<u8> {
    [&u32::try_from(bytes.len()).unwrap().to_be_bytes(), bytes].concat()
}

fn entry(name: &[u8], kind: u8, value: &[u8]) -> Vec<u8> {
    [short(name), vec![kind], long(value)].concat()
}

/// Just enough of AMQP 0-9-1 to publish.
struct Producer(TcpStream);

impl Producer {
    async fn connect() -> Self {
        let AMQPUri { authority, vhost, .. } = Rabbit::url().parse().unwrap();
        let mut producer = Self(TcpStream::connect((authority.host, authority.port)).await.unwrap());
        producer.0.write_all(b"AMQP\0\0\x09\x01").await.unwrap();
        producer.receive().await;
        let login = format!("\0{}\0{}", authority.userinfo.username, authority.userinfo.password);
        let start = [long(b""), short(b"PLAIN"), long(login.as_bytes()), short(b"en_US")];
        producer.send(1, 0, &[&[0, 10, 0, 11], &start.concat()]).await;
        let tune = producer.receive().await;
        producer.send(1, 0, &[&[0, 10, 0, 31], &tune[4..10], &[0, 0]]).await;
        producer
            .send(1, 0, &[&[0, 10, 0, 40], &short(vhost.as_bytes()), &[0, 0]])
            .await;
        producer.receive().await;
        producer.send(1, 1, &[&[0, 20, 0, 10, 0]]).await;
        producer.receive().await;
        producer
    }

    async fn publish(&mut self, exchange: &str, key: &[u8], flags: u16, properties: &[Vec<u8>], payload: &[u8]) {
        let route = [short(exchange.as_bytes()), short(key)].concat();
        self.send(1, 1, &[&[0, 60, 0, 40, 0, 0], &route, &[0]]).await;
        let size = (payload.len() as u64).to_be_bytes();
        let flags = flags.to_be_bytes();
        self.send(2, 1, &[&[0, 60, 0, 0], &size, &flags, &properties.concat()])
            .await;
        self.send(3, 1, &[payload]).await;
    }

    async fn send(&mut self, kind: u8, channel: u8, parts: &[&[u8]]) {
        let frame = [vec![kind, 0, channel], long(&parts.concat()), vec![0xce]].concat();
        self.0.write_all(&frame).await.unwrap();
    }

    async fn receive(&mut self) -> Vec<u8> {
        self.0.read_exact(&mut [0; 3]).await.unwrap();
        let mut payload = vec![0; self.0.read_u32().await.unwrap() as usize + 1];
        self.0.read_exact(&mut payload).await.unwrap();
        payload
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_message_with_properties_that_lapin_cannot_parse_still_reaches_the_handler() {
    let world = World::new(Kind::Rabbit).await;
    let name = &world.setup.name;
    let mut producer = Producer::connect().await;
    let nested = entry(BINARY, b'S', b"x");
    let deep = (0..200).fold(Vec::new(), |inner, _| entry(b"n", b'F', &inner));
    let odd = [
        entry(b"a\xffb", b'S', b"1"),
        entry(b"nested", b'F', &nested),
        entry(b"deep", b'F', &deep),
    ];
    // With the header that the queue adds, this no longer fits into a frame of 128 KiB.
    let filler = vec![b'x'; 131_072 - 8 - 14 - 4 - 12 - 5];
    Watched::run(&world, world.setup.consumer(), async |watched| {
        world.publish(&[]).await;
        let table = long(&[odd.concat(), entry(b"tenant", b'S', b"acme")].concat());
        for (id, payload) in [("first", "{}"), ("copied", "once more")] {
            let properties = [table.clone(), short(BINARY), short(id.as_bytes()), short(BINARY)];
            let flags = HEADERS | CORRELATION_ID | MESSAGE_ID | APP_ID;
            producer
                .publish(name, BINARY, flags, &properties, payload.as_bytes())
                .await;
        }
        producer.publish(name, b"", MESSAGE_ID, &[short(BINARY)], b"{}").await;
        watched.until_handled(2).await;
        world.until_counts(0, 1).await;
        assert_eq!(watched.control.health().last_error, None);
        for handled in watched.handled.lock().unwrap().iter() {
            let expected: [(_, &[u8]); 5] = [
                ("correlation-id", BINARY),
                ("idem-routing-key", BINARY),
                ("a?b", b"1"),
                ("nested", &nested),
                ("tenant", b"acme"),
            ];
            for (name, value) in expected {
                assert!(
                    handled.headers.contains(&(name.to_owned(), value.to_vec())),
                    "{name} of {}",
                    handled.id
                );
            }
        }

        // A quorum queue adds its count to a message that it delivers again.
        watched.is_open.send_replace(false);
        let properties = [long(&entry(b"filler", b'S', &filler)), short(b"full")];
        producer
            .publish(name, b"", HEADERS | MESSAGE_ID, &properties, b"{}")
            .await;
        crate::stage::until("the message", async || watched.control.health().unsettled == 1).await;
        world.to_broker.up();
        crate::stage::until("it again", async || watched.control.health().unsettled == 2).await;
        watched.is_open.send_replace(true);
        watched.until_handled(3).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_dead_letter_whose_headers_fill_an_amqp_frame_is_still_acknowledged() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.copies_letters = true;
    let name = &world.setup.name;
    let mut producer = Producer::connect().await;
    Watched::run(&world, world.setup.consumer(), async |watched| {
        world.publish(&[]).await;
        // Without an id, each is a dead letter. The last fills its frame, and a copy needs a byte for its persistence.
        for bytes in [100, 131_000, 131_072 - 8 - 14 - 4 - 12] {
            let headers = long(&entry(b"filler", b'S', &vec![b'x'; bytes]));
            let payload = bytes.to_string();
            producer
                .publish(name, b"", HEADERS, &[headers], payload.as_bytes())
                .await;
        }
        world.until_counts(0, 3).await;
        crate::stage::until("nothing to be held", async || watched.control.health().unsettled == 0).await;
        let error = watched.control.health().last_error.unwrap();
        assert!(error.contains("do not fit into a frame"), "{error}");
    })
    .await;
    let mut copies = world.copies().await;
    copies.sort();
    let copies: Vec<_> = copies
        .iter()
        .map(|(payload, reason)| (&payload[..], reason.is_empty()))
        .collect();
    assert_eq!(copies, [(&b"100"[..], false), (b"131000", true)]);
    assert_eq!(world.backlog().await, 0);
}
