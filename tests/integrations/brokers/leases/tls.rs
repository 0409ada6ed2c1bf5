//! From the outbox to a handler, through a server with a private CA that asks for a client certificate.

use async_nats::ConnectOptions;
use idem::outbox::Publisher;
use idem::{Event, Outbox};
use idem_consume::{Consumer, Id, Message};
use idem_consume_tests::secure::Certificates;
use idem_consume_tests::{Act, Kind, bill};
use idem_tests::own::free_port;
use redis::{Client, ClientTlsConfig, TlsCertificates};
use sqlx::Postgres;
use tokio::task::block_in_place;

use super::faults::{configure_nats, server};
use crate::stage::{World, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_clients_connect_with_tls_certificates_and_credentials_from_a_url_list() {
    let mut world = World::new(Kind::Nats).await;
    world.declare().await;
    let files = Certificates::make();
    let [ca, certificate, key] = files.paths();
    let configuration = format!(
        "tls {{ ca_file: '{ca}', cert_file: '{certificate}', key_file: '{key}', verify: true, timeout: 60 }}
         authorization {{ user: ada, password: 'p@ss,w/rd', timeout: 60 }}"
    );
    configure_nats(&mut world, &configuration);
    world.to_broker.down();
    let down = world.setup.broker.clone();
    let up = server(&mut world).url().to_owned();
    let urls = format!("{down}, {up}").replace("nats://", "tls://ada:p%40ss%2Cw%2Frd@");
    let options = ConnectOptions::new()
        .retain_servers_order()
        .add_root_certificates(ca.into())
        .add_client_certificate(certificate.into(), key.into());
    let stream = idem_consume::nats::Stream::new(&urls, &world.setup.name, "billing").options(options.clone());
    let consumer = Consumer::new("billing", stream, Id::Event);
    consumer.doctor().await.unwrap();
    pass_an_event(&world, idem_outbox::Nats::new(&urls).options(options), consumer).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_clients_connect_with_tls_client_certificates() {
    let mut world = World::new(Kind::Redis).await;
    world.declare().await;
    let server = server(&mut world);
    let port = free_port().to_string();
    let made = Certificates::make();
    let [ca, certificate, key] = made.paths();
    let files = [
        "--tls-ca-cert-file",
        &ca,
        "--tls-cert-file",
        &certificate,
        "--tls-key-file",
        &key,
    ];
    block_in_place(|| server.restart_with(&[&files[..], &["--tls-port", &port]].concat()));
    let [ca, client_cert, client_key] = [ca, certificate, key].map(|path| std::fs::read(path).unwrap());
    let certificates = TlsCertificates {
        client_tls: Some(ClientTlsConfig {
            client_cert,
            client_key,
        }),
        root_cert: Some(ca),
    };
    let client = Client::build_with_tls(format!("rediss://127.0.0.1:{port}"), certificates).unwrap();
    let stream = idem_consume::redis::Stream::from_client(client.clone(), &world.setup.name, "billing");
    let consumer = Consumer::new("billing", stream, Id::Event);
    pass_an_event(&world, idem_outbox::Redis::from_client(client), consumer).await;
}

async fn pass_an_event(world: &World, publisher: impl Publisher, consumer: Consumer) {
    let outbox = Outbox::new(&world.pool);
    outbox.migrate().await.unwrap();
    let mut transaction = world.pool.begin().await.unwrap();
    let event = Event::new("paid", &1).topic(world.setup.destination());
    idem::publish(&mut transaction, event).await.unwrap();
    transaction.commit().await.unwrap();
    let relay = outbox.relay(publisher).on_error(|error| println!("relay: {error}"));
    until("the relay", async || relay.flush().await.is_ok_and(|sent| sent == 1)).await;
    let handler = async |message: Message<Postgres>| bill(message.source(), message.id(), Act::Pay).await;
    consumer
        .run(&world.pool, world.until_counts(1, 0), handler)
        .await
        .unwrap();
}
