//! Connects to one of a list of RabbitMQ servers, and follows the broker's resource alarms.

mod socket;

use std::io;
use std::ops::Deref;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_rs::util::RuntimeParts;
use async_rs::{Runtime, Tokio};
use futures_util::{AsyncReadExt as _, StreamExt as _};
use lapin::tcp::{AMQPUriTcpExt as _, AsyncTcpStream, OwnedIdentity, OwnedTLSConfig};
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{ConnectionProperties, Event};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

pub use self::socket::Reader;
use self::socket::{Cut, Cutter, Socket, Timers};
use crate::tls::{NoTls, catching};

/// How long a server may take to accept a connection, if there is another one to try.
const PER_SERVER: Duration = Duration::from_secs(8);
/// How long lapin gets to close a dropped connection politely.
const LINGER: Duration = Duration::from_secs(1);
/// How long a publish waits for the end of a RabbitMQ resource alarm (low memory or disk) before it fails. Waiting
/// helps because an event whose publish fails is sent again, possibly as a duplicate.
const BRIEF_ALARM: Duration = Duration::from_secs(2);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The nodes of one RabbitMQ cluster, and the TLS settings for connecting to them.
#[derive(Clone)]
pub struct Servers {
    urls: Vec<String>,
    tls: OwnedTLSConfig,
    /// The index of the server to try first.
    preferred: Arc<AtomicUsize>,
}

impl Servers {
    #[must_use]
    pub fn new(url: String) -> Self {
        Self {
            urls: vec![url],
            tls: OwnedTLSConfig::default(),
            preferred: Arc::default(),
        }
    }

    pub fn add(&mut self, url: String) {
        self.urls.push(url);
    }

    /// Trusts the PEM certificates in `pem` as additional roots.
    pub fn trust(&mut self, pem: &[u8]) {
        self.tls.cert_chain = Some(String::from_utf8_lossy(pem).into_owned());
    }

    /// Sets the client certificate and its PKCS #8 key, both in PEM.
    pub fn identify(&mut self, pem: &[u8], key: &[u8]) {
        let pem = pem.to_vec();
        let key = key.to_vec();
        self.tls.identity = Some(OwnedIdentity::PKCS8 { pem, key });
    }

    /// Fails if no connection with these settings can succeed. It contacts no server.
    pub fn check(&self) -> Result<(), BoxError> {
        self.parse().map(drop)
    }

    /// Errors never quote a URL, since it may contain a password.
    fn parse(&self) -> Result<Vec<AMQPUri>, BoxError> {
        let uris: Result<Vec<AMQPUri>, _> = self.urls.iter().map(|url| url.parse()).collect();
        let uris = uris.map_err(|_| {
            "a URL is invalid; write it as `amqp://USER:PASSWORD@HOST:5672/%2f`, with special characters percent-encoded"
        })?;
        if self.tls != OwnedTLSConfig::default() && uris.iter().any(|uri| uri.scheme == AMQPScheme::AMQP) {
            return Err("certificates are set, but a URL starts with `amqp:`, which has no TLS; write `amqps:`".into());
        }
        if !tcp_stream::HAS_ASYNC_TLS && uris.iter().all(|uri| uri.scheme == AMQPScheme::AMQPS) {
            return Err(NoTls("the URL starts with `amqps:`").into());
        }
        let roots = self.tls.cert_chain.as_deref();
        if roots.is_some_and(|pem| !pem.trim().is_empty() && !pem.contains("-----BEGIN")) {
            return Err("the root certificates are not in PEM; pass the file's contents, and not its path".into());
        }
        Ok(uris)
    }

    /// Connects to the first server that answers, trying each server once.
    ///
    /// `filter` wraps the socket's read half, so the caller sees incoming bytes before lapin does. `on_alarm` is called
    /// when the broker blocks publishers, and the guard that it returns is dropped when the alarm ends.
    pub async fn connect<G: Send + 'static>(
        &self,
        filter: impl Fn(Reader) -> Reader + Clone + Send + Sync + 'static,
        on_alarm: impl Fn(&str) -> G + Send + 'static,
    ) -> Result<Connection, BoxError> {
        let uris = self.parse()?;

        // Start with the `preferred` server, which is the last one that worked, and go round the list once.
        let count = uris.len();
        let mut failures = Vec::new();
        let in_turn = uris.into_iter().enumerate().cycle();
        for (index, uri) in in_turn.skip(self.preferred.load(SeqCst)).take(count) {
            // Advance the index before connecting. If the caller's timeout cancels this attempt, the next call starts
            // with the following server.
            self.preferred.store(index + 1, SeqCst);

            let server = format!("{}:{}", uri.authority.host, uri.authority.port);
            let is_last = failures.len() + 1 == count;

            // Dropping `cutter` cuts the socket, so an attempt that fails or times out leaves no connection behind.
            let cutter = Cutter(Arc::default());
            let opening = open(uri, self.tls.clone(), Arc::clone(&cutter.0), filter.clone());
            let opening = catching(async { Ok(opening.await?) });

            // The time limit only exists to leave time for other servers, so the last one gets none.
            let time_limit = if is_last { Duration::MAX } else { PER_SERVER };
            match timeout(time_limit, opening).await {
                Ok(Ok(inner)) => {
                    // This server works, so try it first next time.
                    self.preferred.store(index, SeqCst);
                    return Ok(Connection::watched(inner, cutter, on_alarm));
                }
                // With a single server, return its error unchanged, and not as text.
                Ok(Err(error)) if count == 1 => return Err(error),
                Ok(Err(error)) => failures.push(format!("{server}: {error}")),
                Err(_) => failures.push(format!("{server}: no answer")),
            }
        }
        Err(failures.join("; ").into())
    }
}

/// Connects without lapin's own recovery, because a new channel must not inherit the deliveries of the old one.
///
/// `cut` is a switch that makes the socket's reads fail, which ends the connection even if the broker is silent.
/// `filter` wraps the socket's read half.
async fn open(
    uri: AMQPUri,
    tls: OwnedTLSConfig,
    cut: Arc<Cut>,
    filter: impl Fn(Reader) -> Reader + Send + Sync + 'static,
) -> lapin::Result<lapin::Connection> {
    let tokio = Runtime::tokio_current();

    // Open the stream ourselves, including TLS, and wrap it in our `Socket`. lapin is told that the stream is `Plain`,
    // because what it reads is already decrypted.
    let connect = async move |uri: AMQPUri, _| {
        let connecting = uri.connect_with_config_async(tls.as_ref(), &tokio);
        let stream = timeout(uri.query.connection_timeout().unwrap_or(Duration::MAX), connecting).await;
        let (reader, writer) = stream.map_err(io::Error::from)??.split();
        Ok(AsyncTcpStream::Plain(Socket {
            reader: filter(Box::pin(reader)),
            writer: Box::pin(writer),
            cut: Arc::clone(&cut),
        }))
    };

    // lapin takes its socket's type from the runtime's reactor. `Timers` is a reactor that names `Socket`.
    let runtime = Runtime::new(RuntimeParts::new(Tokio::current(), Timers(Tokio::current())));
    lapin::Connection::connector(uri, runtime, connect, ConnectionProperties::default()).await
}

/// A lapin connection that tracks resource alarms. Its socket and lapin's thread end soon after it is dropped, even if
/// the broker does not answer.
pub struct Connection {
    inner: lapin::Connection,
    alarm: watch::Receiver<Option<String>>,
    cut: Arc<Cut>,
}

impl Connection {
    /// Wraps `inner`, and spawns a task that tracks its alarms. The task cuts the socket shortly after the connection
    /// is dropped.
    ///
    /// During an alarm, the broker blocks publishers because it lacks memory or disk space. The task keeps the guard
    /// that `on_alarm` returns until the alarm ends. Dropping `cutter` cuts the socket.
    fn watched<G: Send + 'static>(
        inner: lapin::Connection,
        cutter: Cutter,
        on_alarm: impl Fn(&str) -> G + Send + 'static,
    ) -> Self {
        let (sender, alarm) = watch::channel(None);
        let events = inner.events_listener();
        let status = inner.status().clone();
        let cut = Arc::clone(&cutter.0);
        tokio::spawn(async move {
            let mut events = pin!(events);
            let mut guard = None;
            loop {
                let event = tokio::select! {
                    // The `Connection`, which holds the receiver, was dropped.
                    () = sender.closed() => break,
                    Some(event) = events.next() => Some(event),
                    // During a resource alarm, wake up regularly to check the connection, because it can end without an
                    // event.
                    () = sleep(LINGER), if guard.is_some() => None,
                };
                if let Some(Event::ConnectionBlocked(why)) = event {
                    let alarm =
                        format!("RabbitMQ blocks publishers ({why}); free up memory or disk space on the server");
                    guard = Some(on_alarm(&alarm));
                    sender.send_replace(Some(alarm));
                } else if !(status.blocked() && status.connected()) {
                    // There is no alarm any more, or the connection has ended.
                    guard = None;
                    sender.send_replace(None);
                }
            }

            // Give lapin a moment to close the connection properly, and then cut the socket in case the broker is
            // silent.
            drop(guard);
            sleep(LINGER).await;
            drop(cutter);
        });
        Self { inner, alarm, cut }
    }

    /// Ends the connection at once, without waiting for the broker.
    pub fn cut(&self) {
        self.cut.now();
    }

    /// Returns the reason if a resource alarm blocks this connection. Reconnecting does not help: the broker would
    /// block the new connection too, and would not notice that the old one is closed until the alarm ends.
    #[must_use]
    pub fn alarm(&self) -> Option<String> {
        let alarm = self.alarm.borrow().clone()?;
        if self.inner.status().connected() {
            Some(alarm)
        } else {
            None
        }
    }

    /// Waits until an alarm has lasted for `BRIEF_ALARM`, and returns its reason.
    pub async fn lasting_alarm(&self) -> String {
        let mut alarm = self.alarm.clone();
        loop {
            let Some(why) = alarm.wait_for(Option::is_some).await.ok().and_then(|why| why.clone()) else {
                return std::future::pending().await;
            };
            let has_ended = async { alarm.wait_for(Option::is_none).await.is_ok() };
            if timeout(BRIEF_ALARM, has_ended).await != Ok(true) {
                return why;
            }
        }
    }
}

impl Deref for Connection {
    type Target = lapin::Connection;

    fn deref(&self) -> &lapin::Connection {
        &self.inner
    }
}
