//! Filters the frames between the socket and lapin on a consumer's connection, for two reasons.
//!
//! First, lapin ends the connection at a property that it cannot parse. So the filter strips each delivery's properties
//! and routing key, and passes them to the session as [`Metadata`].
//!
//! Second, lapin buffers whatever the broker sends, and a prefetch only counts messages. So the filter stops reading
//! while the session's messages exceed the byte budget.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::io::BufReader;
use futures_util::{AsyncReadExt as _, TryStreamExt as _, stream};
use idem_connect::rabbitmq::Reader;
use lapin::BasicProperties;
use parking_lot::Mutex;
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
/// The largest frame that is accepted: 128 MiB. That is far above the broker's default of 128 KiB, which an operator
/// may raise. A larger size is taken as a sign that the server does not speak AMQP.
const LARGEST_FRAME: usize = 128 << 20;

/// The state that the frame filter shares with the session: the stripped metadata, and the bytes in use.
pub(super) struct ReceiveBuffer {
    limit: usize,
    /// The metadata of the deliveries that lapin has not returned yet, in their order.
    metadata_queue: Mutex<VecDeque<Metadata>>,
    load: watch::Sender<Load>,
    /// Since when the next delivery has been waiting for room.
    full_since: watch::Sender<Option<Instant>>,
}

/// The total size of the session's messages, and whether the session is closing.
#[derive(Default)]
struct Load {
    bytes: usize,
    is_closing: bool,
}

/// The parts of a delivery that are hidden from lapin. The delivery's size counts towards the limit until this is
/// dropped.
pub(super) struct Metadata {
    pub(super) route: DeliveryRoute,
    pub(super) properties: BasicProperties,
    bytes: usize,
    limit: usize,
    load: watch::Sender<Load>,
}

/// What the method frame that announces a delivery says about it.
pub(super) struct DeliveryRoute {
    tag: u64,
    pub(super) is_from_default_exchange: bool,
    pub(super) key: Vec<u8>,
}

impl Drop for Metadata {
    fn drop(&mut self) {
        self.load.send_if_modified(|load| {
            let was_full = load.bytes >= self.limit;
            load.bytes -= self.bytes;
            was_full
        });
    }
}

impl ReceiveBuffer {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            metadata_queue: Mutex::default(),
            load: watch::Sender::default(),
            full_since: watch::Sender::new(None),
        })
    }

    /// Wraps the socket in the frame filter, and returns the reader to give to lapin.
    pub(super) fn filter(self: &Arc<Self>, socket: Reader) -> Reader {
        let filter = FrameFilter {
            buffer: Arc::clone(self),
            socket: BufReader::new(socket),
            announced: None,
            discards: false,
        };
        let frames = stream::try_unfold(filter, |mut filter| async move {
            io::Result::Ok(filter.next().await?.map(|frame| (frame, filter)))
        });
        Box::pin(Box::pin(frames).into_async_read())
    }

    /// Takes the metadata of the delivery that lapin just returned. Returns `None` if the oldest metadata does not have
    /// this delivery tag.
    pub(super) fn take(&self, tag: u64) -> Option<Metadata> {
        self.metadata_queue
            .lock()
            .pop_front()
            .filter(|metadata| metadata.route.tag == tag)
    }

    /// Discards further deliveries, so that the broker's answers behind them get through.
    pub(super) fn close(&self) {
        self.load.send_modify(|load| load.is_closing = true);
    }

    /// Whether reading has stopped.
    pub(super) fn is_full(&self) -> bool {
        self.full_since.borrow().is_some()
    }

    /// Completes once reading has been stopped for `time` because the buffer is full.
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

    fn put(&self, route: DeliveryRoute, properties: BasicProperties, bytes: usize) {
        self.load.send_if_modified(|load| {
            load.bytes += bytes;
            false
        });
        self.metadata_queue.lock().push_back(Metadata {
            route,
            properties,
            bytes,
            limit: self.limit,
            load: self.load.clone(),
        });
    }
}

/// Reads AMQP frames, and rewrites those of deliveries. A delivery is a method frame, a header frame and body frames.
/// Deliveries never interleave, because only one channel of the connection gets any.
struct FrameFilter {
    buffer: Arc<ReceiveBuffer>,
    socket: BufReader<Reader>,
    /// The route of the delivery whose header comes next.
    announced: Option<DeliveryRoute>,
    /// Whether the current delivery's frames are dropped, because the session is closing.
    discards: bool,
}

impl FrameFilter {
    /// Returns the next AMQP frame for lapin, or `None` at the end of the connection. A delivery's routing key and
    /// properties are moved to `self.buffer` first, because lapin ends the connection if it cannot parse them.
    async fn next(&mut self) -> io::Result<Option<Vec<u8>>> {
        let malformed = || io::Error::other("RabbitMQ has sent a malformed delivery");
        while let Some(frame) = self.read().await? {
            let payload = &frame[PREFIX..frame.len() - 1];
            let rewritten = match frame[0] {
                // A delivery begins. Wait until the memory budget has room for it. If the session is closing, drop all
                // its frames instead.
                METHOD if payload.starts_with(&DELIVER) => {
                    self.discards = !self.buffer.admit().await;
                    if self.discards {
                        continue;
                    }
                    self.strip_route(payload).ok_or_else(malformed)?
                }
                HEADER | BODY if self.discards => continue,
                HEADER => self.strip_properties(payload).ok_or_else(malformed)?,
                _ => return Ok(Some(frame)),
            };

            // Rebuild the frame: its kind and channel, the new size, the new payload, and the end marker.
            let size = u32::try_from(rewritten.len()).map_err(|_| malformed())?;
            return Ok(Some([&frame[..3], &size.to_be_bytes(), &rewritten, &[END]].concat()));
        }
        Ok(None)
    }

    /// Reads one whole frame from the socket. Returns `None` at the end of the connection.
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

    /// Saves the route from a `basic.deliver` payload, and returns the payload with an empty exchange and routing key.
    /// Returns `None` if it is malformed.
    fn strip_route(&mut self, method: &[u8]) -> Option<Vec<u8>> {
        let mut cursor = Cursor(method);
        let _ids = cursor.array::<4>()?;
        let _consumer = cursor.short()?;
        let tag = u64::from_be_bytes(cursor.array()?);
        let _redelivered = cursor.array::<1>()?;
        let kept = &method[..method.len() - cursor.0.len()];
        let exchange = cursor.short()?;
        let key = cursor.short()?;

        self.announced = Some(DeliveryRoute {
            tag,
            is_from_default_exchange: exchange.is_empty(),
            key: key.to_vec(),
        });
        Some([kept, &[0, 0]].concat())
    }

    /// Queues the metadata from a content header's payload, and returns the payload without properties. Returns `None`
    /// if it is malformed.
    fn strip_properties(&mut self, header: &[u8]) -> Option<Vec<u8>> {
        let mut cursor = Cursor(header);
        let route = self.announced.take()?;
        let class = cursor.array::<4>()?;
        let size = cursor.array::<8>()?;
        let bytes = u32::try_from(u64::from_be_bytes(size)).ok()? as usize + header.len();
        self.buffer.put(route, properties::parse(cursor.0), bytes);
        Some([&class[..], &size, &[0, 0]].concat())
    }
}
