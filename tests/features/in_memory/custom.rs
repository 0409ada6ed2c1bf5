//! A broker of the user's: a sound one passes the contract, each flaw fails its check, and the loop bounds and watches it.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem::{Received, Tx, idempotent};
use idem_consume::contract::{self, Fixture, Sample};
use idem_consume::custom::{BoxError, Capabilities, CustomBroker, Incoming, Options, Redelivery, Session};
use idem_consume::service::MessageId;
use idem_consume::{Consumer, Id, Limit, Service};
use idem_tests::consuming::{database, effects, until};
use sqlx::Postgres;
use tokio::time::{Instant, sleep};

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Flaw {
    #[default]
    None,
    /// Has neither delays nor a dead-letter queue, which is allowed.
    Plain,
    DropsHeaders,
    IgnoresAcknowledgements,
    AcknowledgesEarlierOnes,
    NeverRedelivered,
    DropsKeys,
    LosesPostponed,
    PretendsToForward,
    RefusesAnAcknowledgement,
    Withholds,
}

struct Stored {
    message: Incoming,
    /// The session that got it last.
    session: Option<u64>,
    is_postponed_until: Option<Instant>,
}

#[derive(Default)]
struct Queue {
    flaw: Flaw,
    messages: Mutex<BTreeMap<u64, Stored>>,
    forwarded: Mutex<Vec<Vec<u8>>>,
    published: AtomicU64,
    delivered: AtomicU64,
    /// The number of the only session that works.
    session: AtomicU64,
    has_lost: AtomicBool,
}

impl Queue {
    fn add(&self, message: Incoming) {
        let stored = Stored {
            message,
            session: None,
            is_postponed_until: None,
        };
        let mut messages = self.messages.lock().unwrap();
        messages.insert(self.published.fetch_add(1, SeqCst), stored);
    }

    fn lose(&self, is_lost: impl Fn(u64) -> bool) {
        self.messages.lock().unwrap().retain(|number, _| !is_lost(*number));
    }
}

struct Own(Arc<Queue>);

struct Connection(Arc<Queue>, u64);

impl CustomBroker for Own {
    type Session = Connection;

    async fn connect(&self, _: Options) -> Result<Connection, BoxError> {
        Ok(Connection(Arc::clone(&self.0), self.0.session.fetch_add(1, SeqCst) + 1))
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::new().producer_id().order()
    }

    async fn redelivery(&self) -> Result<Option<Redelivery>, BoxError> {
        if self.0.flaw == Flaw::Plain {
            return Ok(None);
        }
        let stated = Redelivery::new("its settings").within(Duration::from_hours(48));
        Ok(Some(stated.expiry(Duration::from_secs(1)).limit(2)))
    }
}

impl Connection {
    fn queue(&self) -> Result<&Queue, BoxError> {
        let is_open = self.0.session.load(SeqCst) == self.1;
        if !is_open {
            return Err("the connection is cut".into());
        }
        Ok(self.0.as_ref())
    }

    fn take(&self) -> Result<Option<(Incoming, u64)>, BoxError> {
        let mut messages = self.0.messages.lock().unwrap();
        let flaw = self.queue()?.flaw;
        let is_ready = |stored: &Stored| match stored.is_postponed_until {
            Some(time) => time <= Instant::now(),
            None => stored.session != Some(self.1) && flaw != Flaw::Withholds,
        };
        Ok(
            (messages.iter_mut().find(|(_, stored)| is_ready(stored))).map(|(number, stored)| {
                self.0.delivered.fetch_add(1, SeqCst);
                stored.is_postponed_until = None;
                let is_redelivered = stored.session.replace(self.1).is_some() && flaw != Flaw::NeverRedelivered;
                (stored.message.clone().redelivered(is_redelivered), *number)
            }),
        )
    }
}

impl Session for Connection {
    type Receipt = u64;

    async fn next(&self) -> Result<(Incoming, u64), BoxError> {
        loop {
            if let Some(taken) = self.take()? {
                // A loop that cancelled this call would lose the message.
                tokio::task::yield_now().await;
                return Ok(taken);
            }
            sleep(Duration::from_millis(2)).await;
        }
    }

    async fn acknowledge(&self, receipt: &u64) -> Result<(), BoxError> {
        match self.queue()?.flaw {
            Flaw::IgnoresAcknowledgements => {}
            Flaw::RefusesAnAcknowledgement if self.1 == 1 => return Err("not now".into()),
            Flaw::AcknowledgesEarlierOnes => self.0.lose(|number| number <= *receipt),
            _ => self.0.lose(|number| number == *receipt),
        }
        Ok(())
    }

    async fn backlog(&self) -> Result<u64, BoxError> {
        let messages = self.queue()?.messages.lock().unwrap();
        let waiting = messages.values().filter(|stored| stored.session != Some(self.1));
        Ok(waiting.count() as u64)
    }

    async fn close(&self) -> Result<(), BoxError> {
        Ok(())
    }

    async fn postpone(&self, receipt: &u64, attempt: u32, after: Duration) -> Result<bool, BoxError> {
        match self.queue()?.flaw {
            Flaw::Plain => return Ok(false),
            Flaw::LosesPostponed => self.0.has_lost.store(true, SeqCst),
            _ => {
                let mut messages = self.0.messages.lock().unwrap();
                let stored = messages.get_mut(receipt).unwrap();
                stored.message = stored.message.clone().attempt(attempt);
                stored.is_postponed_until = Some(Instant::now() + after);
            }
        }
        Ok(true)
    }

    async fn forward(&self, _: &u64, letter: &Received, _: &str) -> Result<bool, BoxError> {
        match self.queue()?.flaw {
            Flaw::Plain => return Ok(false),
            Flaw::PretendsToForward => {}
            _ => self.0.forwarded.lock().unwrap().push(letter.payload().to_vec()),
        }
        Ok(true)
    }
}

#[derive(Default)]
struct Server(Flaw, Mutex<HashMap<String, Arc<Queue>>>);

fn queue(flaw: Flaw) -> Arc<Queue> {
    Arc::new(Queue {
        flaw,
        ..Queue::default()
    })
}

impl Fixture for Server {
    type Broker = Own;

    async fn create(&self, name: &str) -> Result<(), BoxError> {
        *self.1.lock().unwrap() = [(name.to_owned(), queue(self.0))].into();
        Ok(())
    }

    fn broker(&self, name: &str) -> Own {
        Own(Arc::clone(&self.1.lock().unwrap()[name]))
    }

    fn id(&self) -> Id {
        Id::Producer
    }

    async fn publish(&self, name: &str, sample: &Sample) -> Result<(), BoxError> {
        let mut message = Incoming::new(sample.payload.clone()).producer_id(&*sample.id);
        if self.0 != Flaw::DropsHeaders {
            for (name, value) in &sample.headers {
                message = message.header(name, &**value);
            }
        }
        if self.0 != Flaw::DropsKeys {
            message = message.key(&*sample.key);
        }
        self.broker(name).0.add(message);
        Ok(())
    }

    async fn cut(&self, name: &str) -> Result<(), BoxError> {
        self.broker(name).0.session.fetch_add(1, SeqCst);
        Ok(())
    }

    async fn forwarded(&self, name: &str) -> Result<Vec<Vec<u8>>, BoxError> {
        Ok(self.broker(name).0.forwarded.lock().unwrap().clone())
    }

    /// Short once a consumer waits for a message that is gone, and only then.
    fn patience(&self) -> Duration {
        let is_hopeless = |(name, queue): (&String, &Arc<Queue>)| {
            let is_flawed = match self.0 {
                Flaw::AcknowledgesEarlierOnes => name.ends_with("-stop"),
                Flaw::PretendsToForward => name.ends_with("-oversized"),
                _ => false,
            };
            let is_gone = queue.session.load(SeqCst) > 1 && queue.messages.lock().unwrap().is_empty();
            queue.has_lost.load(SeqCst) || (is_flawed && is_gone)
        };
        let is_hopeless = self.1.lock().unwrap().iter().any(is_hopeless);
        Duration::from_millis(if is_hopeless { 300 } else { 30_000 })
    }
}

async fn failed_check(flaw: Flaw) -> Option<(&'static str, String)> {
    let (_fixture, pool) = database().await;
    let checked = contract::check(&Server(flaw, Mutex::default()), &pool).await;
    checked.err().map(|violation| (violation.check, violation.what))
}

#[tokio::test]
async fn a_correct_custom_broker_passes_the_contract_tests_with_or_without_optional_methods() {
    let checked = tokio::join!(failed_check(Flaw::None), failed_check(Flaw::Plain));
    assert_eq!(checked, (None, None));
}

#[tokio::test]
async fn the_contract_tests_detect_each_kind_of_flaw_in_a_custom_broker() {
    let flaws = [
        (Flaw::DropsHeaders, "intact", "the header `trace`"),
        (Flaw::IgnoresAcknowledgements, "acknowledged", "has come again"),
        (Flaw::AcknowledgesEarlierOnes, "stop", "to come again"),
        (Flaw::NeverRedelivered, "stop", "a first delivery"),
        (Flaw::DropsKeys, "order", "`sample-3` has overtaken"),
        (Flaw::LosesPostponed, "failure", "a second attempt"),
        (Flaw::PretendsToForward, "oversized", "neither stored nor forwarded"),
    ];
    for (flaw, check, words) in flaws {
        let (failed, what) = failed_check(flaw).await.unwrap_or_default();
        assert!(failed == check && what.contains(words), "{flaw:?}: {failed}: {what}");
    }
}

fn consumer(flaw: Flaw, messages: usize) -> (Arc<Queue>, Consumer) {
    let queue = queue(flaw);
    for number in 0..messages {
        queue.add(Incoming::new([0; 100]).producer_id(number.to_string()));
    }
    let consumer = Consumer::new("billing", Own(Arc::clone(&queue)), Id::Producer);
    (queue, consumer.grace(Duration::ZERO))
}

#[tokio::test]
async fn the_consumer_stops_fetching_from_a_custom_broker_at_its_prefetch_or_byte_limit() {
    let (_fixture, pool) = database().await;
    for (bytes, taken) in [(usize::MAX, 8), (250, 3)] {
        let (queue, consumer) = consumer(Flaw::None, 50);
        let consumer = consumer.limit(&Limit::new(1)).max_bytes(bytes);
        let control = consumer.control();
        let is_stalled = async || control.health().unsettled >= taken && !control.health().is_healthy();
        let hang = |_| std::future::pending::<Result<(), Marked>>();
        let consumer = consumer.stall_after(Duration::from_millis(200));
        consumer.run(&pool, until("a stall", is_stalled), hang).await.unwrap();
        assert_eq!(queue.delivered.load(SeqCst), taken as u64);
    }
}

#[tokio::test]
async fn a_failed_acknowledgement_makes_the_consumer_reconnect() {
    let (_fixture, pool) = database().await;
    let (queue, consumer) = consumer(Flaw::RefusesAnAcknowledgement, 1);
    let control = consumer.control();
    let stop = until("an empty queue", async || queue.messages.lock().unwrap().is_empty());
    consumer.run(&pool, stop, async |_| Ok::<_, Marked>(())).await.unwrap();
    assert_eq!(control.health().lost_acknowledgements, 1);
}

#[tokio::test]
async fn the_consumer_is_unhealthy_if_its_broker_has_a_backlog_but_delivers_nothing() {
    let (_fixture, pool) = database().await;
    let (_, consumer) = consumer(Flaw::Withholds, 1);
    let consumer = consumer.stall_after(Duration::from_millis(300));
    let control = consumer.control();
    let stop = until("a stall", async || {
        let health = control.health();
        !health.is_healthy()
            && health
                .last_error
                .is_some_and(|error| error.contains("is not delivering them"))
    });
    consumer.run(&pool, stop, async |_| Ok::<_, Marked>(())).await.unwrap();
}

#[tokio::test]
async fn doctor_checks_a_custom_brokers_redelivery_settings_against_the_handlers_settings() {
    for (flaw, checks) in [
        (Flaw::None, &["delivery-limit", "loss", "redelivery"][..]),
        (Flaw::Plain, &["broker"]),
    ] {
        let findings = consumer(flaw, 0).1.doctor().await.unwrap();
        let found: std::collections::BTreeSet<_> = findings.iter().map(|finding| finding.check).collect();
        assert_eq!(Vec::from_iter(found), checks);
    }
}

#[idempotent(key = "id", consumer = "routed", retain = "forever")]
async fn routed(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    crate::perform(tx, &id, crate::Act::Pay).await
}

#[tokio::test]
async fn a_service_routes_by_the_topic_that_a_custom_broker_reports() {
    let (_fixture, pool) = database().await;
    let (queue, consumer) = consumer(Flaw::Plain, 0);
    for (topic, id) in [("paid", "a"), ("paid", "a"), ("other", "b")] {
        queue.add(Incoming::new("").topic(topic).producer_id(id));
    }
    let service = Service::new(&pool, "test").consume(consumer.on("paid", routed).ignore("other"));
    let stop = until("an empty queue", async || queue.messages.lock().unwrap().is_empty());
    let service = service.relay_elsewhere().waive("durability");
    service.run_until(stop).await.unwrap();
    assert_eq!(effects(&pool).await, ["a"]);
}
