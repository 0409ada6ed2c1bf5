//! Serves a router on a port, and ends the connections of clients that stop in the middle of a request.
//!
//! hyper's own timeout for headers also closes idle connections, which a load balancer may be about to use. So this
//! file only times a request that has begun, and the first one of a connection.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::extract::connect_info::Connected;
use axum::extract::{ConnectInfo, Request};
use axum::http::{Method, StatusCode, Version, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::serve::{IncomingStream, Listener};
use futures_util::future::BoxFuture;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// How long a request's headers may take, and how long its body may stall.
const PATIENCE: Duration = Duration::from_secs(10);

/// Replaces `PATIENCE` once the service is shutting down and its port has closed.
const PATIENCE_AT_STOP: Duration = Duration::from_secs(1);

/// Each byte of a body extends its timeout by this much, so a body has to arrive at 1 kB a second.
const PATIENCE_PER_BYTE: Duration = Duration::from_millis(1);

/// Serves until `closing` is cancelled, and then until the last connection has ended. Handlers can extract
/// `ConnectInfo<SocketAddr>`.
pub(super) async fn serve(listener: TcpListener, router: axum::Router, closing: CancellationToken) {
    let port = Port {
        listener,
        closing: closing.clone(),
    };
    let router = router.layer(from_fn(time_request));
    let serving = axum::serve(port, router.into_make_service_with_connect_info::<Peer>());
    serving.with_graceful_shutdown(closing.cancelled_owned()).await.ok();
}

/// Completes after `limit`, or soon after the port has closed.
fn alarm(limit: Duration, closing: &CancellationToken) -> BoxFuture<'static, ()> {
    let limit = sleep(limit);
    let closing = closing.clone();
    Box::pin(async move {
        if closing.run_until_cancelled(limit).await.is_none() {
            sleep(PATIENCE_AT_STOP).await;
        }
    })
}

/// A listener whose connections time out while they wait for a request's headers.
struct Port {
    listener: TcpListener,
    closing: CancellationToken,
}

impl Listener for Port {
    type Io = Connection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Connection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.listener).await;
        let activity = Activity {
            head: Some(alarm(PATIENCE, &self.closing)),
            requests: 0,
            has_left_http1: false,
        };
        let peer = Peer {
            address,
            closing: self.closing.clone(),
            activity: Arc::new(Mutex::new(activity)),
        };
        (Connection { stream, peer }, address)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// What a connection shares with its requests.
#[derive(Clone)]
struct Peer {
    address: SocketAddr,
    closing: CancellationToken,
    activity: Arc<Mutex<Activity>>,
}

struct Activity {
    /// The timeout for a request's headers. It is set while they are awaited.
    head: Option<BoxFuture<'static, ()>>,
    /// How many [`OpenRequest`]s exist. Bytes that arrive while there is none begin a new request.
    requests: usize,
    /// Whether the connection uses HTTP/2 or was upgraded. Bytes that arrive between requests then start no timeout.
    has_left_http1: bool,
}

impl Connected<IncomingStream<'_, Port>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Port>) -> Self {
        stream.io().peer.clone()
    }
}

struct Connection {
    stream: TcpStream,
    peer: Peer,
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Self { stream, peer } = self.get_mut();
        let read = Pin::new(stream).poll_read(cx, buf);
        let mut activity = peer.activity.lock();
        if read.is_ready() {
            if activity.head.is_none() && activity.requests == 0 && !activity.has_left_http1 {
                activity.head = Some(alarm(PATIENCE, &peer.closing));
            }
        } else if let Some(head) = &mut activity.head {
            ready!(head.as_mut().poll(cx));
            activity.head = None;
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A request whose headers have arrived, until it has its response and its body is dropped.
struct OpenRequest {
    peer: Peer,
    has_timed_out: AtomicBool,
}

impl OpenRequest {
    fn new(peer: Peer) -> Self {
        let mut activity = peer.activity.lock();
        activity.head = None;
        activity.requests += 1;
        drop(activity);
        Self {
            peer,
            has_timed_out: AtomicBool::new(false),
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.peer.activity.lock().requests -= 1;
    }
}

/// Middleware that gives a request's body a timeout, and answers 408 if the request failed because of that timeout.
async fn time_request(ConnectInfo(peer): ConnectInfo<Peer>, mut request: Request, next: Next) -> Response {
    // Handlers expect the plain address as `ConnectInfo`.
    request.extensions_mut().insert(ConnectInfo(peer.address));

    // While `open` exists, the connection does not take incoming bytes for the start of a new request.
    let open = Arc::new(OpenRequest::new(peer));
    let is_http2 = request.version() == Version::HTTP_2;
    let leaves_http1 = is_http2 || request.method() == Method::CONNECT;
    // Give an HTTP/2 body of unknown length no timeout, because a stream such as gRPC's may be silent for any time.
    let is_stream = is_http2 && request.body().size_hint().exact().is_none();
    if !is_stream && !request.body().is_end_stream() {
        request = request.map(|body| {
            Body::new(TimedBody {
                body,
                request: Arc::clone(&open),
                patience: PATIENCE,
                wait: None,
            })
        });
    }
    let response = next.run(request).await;

    // From now on, bytes between requests are not HTTP/1 headers, so they must not start the timeout for headers.
    if leaves_http1 || response.status() == StatusCode::SWITCHING_PROTOCOLS {
        open.peer.activity.lock().has_left_http1 = true;
    }
    // Replace the response with a 408. An extractor answers 400 if the body fails, which would tell the client not to
    // retry.
    if open.has_timed_out.load(Ordering::Relaxed) && !response.status().is_success() {
        let why = "the request's body did not arrive in time";
        return (StatusCode::REQUEST_TIMEOUT, [(header::CONNECTION, "close")], why).into_response();
    }
    response
}

/// A body that fails once its reader has waited too long. Time in which nobody reads it does not count.
struct TimedBody {
    body: Body,
    request: Arc<OpenRequest>,
    patience: Duration,
    /// When the reader began to wait, and the end of that wait.
    wait: Option<(Instant, BoxFuture<'static, ()>)>,
}

impl HttpBody for TimedBody {
    type Data = Bytes;
    type Error = axum::Error;

    /// Polls the inner body, and fails once the client has used up its `patience`: an allowance of time that waiting
    /// spends, and that each received byte refills.
    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let this = self.get_mut();
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(cx) else {
            // No data is ready. Start a timer for the remaining allowance, unless one runs, and fail when it fires.
            let begin_waiting = || (Instant::now(), alarm(this.patience, &this.request.peer.closing));
            let (_, end) = this.wait.get_or_insert_with(begin_waiting);
            ready!(end.as_mut().poll(cx));
            this.wait = None;
            this.request.has_timed_out.store(true, Ordering::Relaxed);
            let error = io::Error::from(io::ErrorKind::TimedOut);
            return Poll::Ready(Some(Err(axum::Error::new(error))));
        };

        // The wait is over. Subtract its length, and add time for the bytes that have arrived.
        if let Some((since, _)) = this.wait.take() {
            this.patience = this.patience.saturating_sub(since.elapsed());
        }
        if let Some(Ok(frame)) = &frame {
            let bytes = u32::try_from(frame.data_ref().map_or(0, Bytes::len)).unwrap_or(u32::MAX);
            this.patience = (this.patience + PATIENCE_PER_BYTE * bytes).min(PATIENCE);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
