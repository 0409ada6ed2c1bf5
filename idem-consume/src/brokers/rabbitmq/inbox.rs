//! Stands between the socket and lapin on a consumer's connection, for two things that lapin does not do.
//!
//! lapin ends the connection at a property that it cannot parse. So it gets each delivery without its properties and
//! routing key, which reach the session in an [`Envelope`]. And lapin buffers whatever the broker sends, while a
//! prefetch only counts messages. So reading stops while the session's messages have used up their bytes.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::io::BufReader;
use futures_util::{AsyncReadExt as _, TryStreamExt as _, stream};
use idem_connect::rabbitmq::Reader;
use lapin::BasicProperties;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::properties::{self, Cursor};

/// The kinds of frames.
const METHOD: u8 = 1;
const HEADER: u8 = 2;
const BODY: u8 = 3;
const HEARTBEAT: u8 = 8;
/// A frame starts with its kind, channel and size, and ends with this byte.
const PREFIX: usize = 7;
const END: u8 = 0xce;
/// The class and method of `basic.deliver`.
const DELIVER: [u8; 4] = [0, 60, 0, 60];
/// The broker's frames have 128 KiB unless its operator chooses more.
const LARGEST_FRAME: usize = 128 << 20;

pub(super) struct Inbox {
    limit: usize,
    envelopes: Mutex<VecDeque<Envelope>>,
    load: watch::Sender<Load>,
    /// Since when the next delivery has been waiting for room.
    full_since: watch::Sender<Option<Instant>>,
}

#[derive(Default)]
struct Load {
    bytes: usize,
    is_closing: bool,
}

/// The parts of a delivery that are hidden from lapin. The delivery's bytes count until the envelope is dropped.
pub(super) struct Envelope {
    pub(super) route: Route,
    pub(super) properties: BasicProperties,
    bytes: usize,
    limit: usize,
    load: watch::Sender<Load>,
}

/// What the method frame that announces a delivery says about it.
pub(super) struct Route {
    tag: u64,
    pub(super) is_from_default_exchange: bool,
    pub(super) key: Vec<u8>,
}

impl Drop for Envelope {
    fn drop(&mut self) {
        self.load.send_if_modified(|load| {
            let was_full = load.bytes >= self.limit;
            load.bytes -= self.bytes;
            was_full
        });
    }
}

impl Inbox {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            envelopes: Mutex::default(),
            load: watch::Sender::default(),
            full_since: watch::Sender::new(None),
        })
    }

    /// What lapin reads in place of the socket.
    pub(super) fn filter(self: &Arc<Self>, socket: Reader) -> Reader {
        let filter = Filter {
            inbox: Arc::clone(self),
            socket: BufReader::new(socket),
            announced: None,
            discards: false,
        };
        let frames = stream::try_unfold(filter, |mut filter| async move {
            io::Result::Ok(filter.next().await?.map(|frame| (frame, filter)))
        });
        Box::pin(Box::pin(frames).into_async_read())
    }

    /// The envelope of the delivery that lapin has just returned.
    pub(super) fn take(&self, tag: u64) -> Option<Envelope> {
        self.envelopes()
            .pop_front()
            .filter(|envelope| envelope.route.tag == tag)
    }

    /// Discards further deliveries, so that the broker's answers behind them get through.
    pub(super) fn close(&self) {
        self.load.send_modify(|load| load.is_closing = true);
    }

    /// Whether reading has stopped.
    pub(super) fn is_full(&self) -> bool {
        self.full_since.borrow().is_some()
    }

    /// Waits until nothing has been read for this long, for lack of room.
    pub(super) async fn full_for(&self, time: Duration) {
        let mut full_since = self.full_since.subscribe();
        loop {
            let since = *full_since.borrow_and_update();
            if let Some(since) = since {
                if timeout_at(since + time, full_since.changed()).await.is_err() {
                    return;
                }
            } else {
                full_since.changed().await.ok();
            }
        }
    }

    /// Waits for room. Returns `false` if the session is closing.
    async fn admit(&self) -> bool {
        let may_read = |load: &Load| load.bytes < self.limit || load.is_closing;
        if !may_read(&self.load.borrow()) {
            self.full_since.send_replace(Some(Instant::now()));
            self.load.subscribe().wait_for(may_read).await.ok();
            self.full_since.send_replace(None);
        }
        !self.load.borrow().is_closing
    }

    fn put(&self, route: Route, properties: BasicProperties, bytes: usize) {
        self.load.send_if_modified(|load| {
            load.bytes += bytes;
            false
        });
        self.envelopes().push_back(Envelope {
            route,
            properties,
            bytes,
            limit: self.limit,
            load: self.load.clone(),
        });
    }

    fn envelopes(&self) -> MutexGuard<'_, VecDeque<Envelope>> {
        self.envelopes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A delivery is a method frame, a header frame and body frames. Only one channel of the connection gets any.
struct Filter {
    inbox: Arc<Inbox>,
    socket: BufReader<Reader>,
    /// The route of the delivery whose header comes next.
    announced: Option<Route>,
    discards: bool,
}

impl Filter {
    /// The next frame for lapin, or `None` at the end of the connection.
    async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let malformed = || io::Error::other("RabbitMQ has sent a malformed delivery");
        while let Some(frame) = self.read().await? {
            let payload = &frame[PREFIX..frame.len() - 1];
            let shown = match frame[0] {
                METHOD if payload.starts_with(&DELIVER) => {
                    self.discards = !self.inbox.admit().await;
                    if self.discards {
                        continue;
                    }
                    self.announce(payload).ok_or_else(malformed)?
                }
                HEADER | BODY if self.discards => continue,
                HEADER => self.describe(payload).ok_or_else(malformed)?,
                _ => return Ok(Some(frame)),
            };
            let size = u32::try_from(shown.len()).map_err(|_| malformed())?;
            return Ok(Some([&frame[..3], &size.to_be_bytes(), &shown, &[END]].concat()));
        }
        Ok(None)
    }

    async fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut prefix = [0; PREFIX];
        match self.socket.read_exact(&mut prefix).await {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let [kind, _, _, size @ ..] = prefix;
        let size = u32::from_be_bytes(size) as usize;
        if ![METHOD, HEADER, BODY, HEARTBEAT].contains(&kind) || size > LARGEST_FRAME {
            let error = "the server does not answer in AMQP 0-9-1; check the port, and whether it wants `amqps`";
            return Err(io::Error::other(error));
        }
        let mut frame = vec![0; PREFIX + size + 1];
        frame[..PREFIX].copy_from_slice(&prefix);
        self.socket.read_exact(&mut frame[PREFIX..]).await?;
        Ok(Some(frame))
    }

    /// Returns the method with an empty exchange and routing key.
    fn announce(&mut self, method: &[u8]) -> Option<Vec<u8>> {
        let mut cursor = Cursor(method);
        let (_ids, _consumer) = (cursor.array::<4>()?, cursor.short()?);
        let (tag, _redelivered) = (u64::from_be_bytes(cursor.array()?), cursor.array::<1>()?);
        let kept = &method[..method.len() - cursor.0.len()];
        let (exchange, key) = (cursor.short()?, cursor.short()?);
        self.announced = Some(Route {
            tag,
            is_from_default_exchange: exchange.is_empty(),
            key: key.to_vec(),
        });
        Some([kept, &[0, 0]].concat())
    }

    /// Returns the header without properties.
    fn describe(&mut self, header: &[u8]) -> Option<Vec<u8>> {
        let (mut cursor, route) = (Cursor(header), self.announced.take()?);
        let (class, size) = (cursor.array::<4>()?, cursor.array::<8>()?);
        let bytes = u32::try_from(u64::from_be_bytes(size)).ok()? as usize + header.len();
        self.inbox.put(route, properties::parse(cursor.0), bytes);
        Some([&class[..], &size, &[0, 0]].concat())
    }
}
