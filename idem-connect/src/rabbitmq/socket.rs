//! A socket for lapin that can be cut. lapin itself only ends a connection's thread and socket once the broker has
//! answered its `Close`, which a blocked or silent broker never does.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_rs::Tokio;
use async_rs::traits::Reactor;
use futures_util::task::AtomicWaker;
use futures_util::{AsyncRead, AsyncWrite, Stream};

/// The read half of the socket that lapin uses.
pub type Reader = Pin<Box<dyn AsyncRead + Send>>;

/// A switch that makes the socket's reads fail. lapin ends the connection at the first failed read.
#[derive(Default)]
pub(super) struct Cut {
    is_done: AtomicBool,
    reader: AtomicWaker,
}

impl Cut {
    pub(super) fn now(&self) {
        self.is_done.store(true, SeqCst);
        self.reader.wake();
    }
}

/// A guard that cuts the socket when it is dropped.
pub(super) struct Cutter(pub(super) Arc<Cut>);

impl Drop for Cutter {
    fn drop(&mut self) {
        self.0.now();
    }
}

/// The stream that lapin reads and writes. TLS, if any, is below it, so its bytes are plain AMQP.
pub(super) struct Socket {
    pub(super) reader: Reader,
    pub(super) writer: Pin<Box<dyn AsyncWrite + Send>>,
    pub(super) cut: Arc<Cut>,
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        self.cut.reader.register(context.waker());
        if self.cut.is_done.load(SeqCst) {
            let error = io::Error::new(io::ErrorKind::ConnectionAborted, "idem has closed the connection");
            return Poll::Ready(Err(error));
        }
        self.reader.as_mut().poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.writer.as_mut().poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.writer.as_mut().poll_flush(context)
    }

    /// Polls the close once and then reports success, because a TLS shutdown would wait for the peer. Dropping the
    /// socket closes it anyway.
    fn poll_close(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.writer.as_mut().poll_close(context) {
            Poll::Pending => Poll::Ready(Ok(())),
            closed @ Poll::Ready(_) => closed,
        }
    }
}

/// lapin takes the type of its socket from its reactor. This reactor names [`Socket`], and provides only timers.
#[derive(Clone, Debug)]
pub(super) struct Timers(pub(super) Tokio);

impl Reactor for Timers {
    type TcpStream = Socket;
    type Sleep = <Tokio as Reactor>::Sleep;

    fn sleep(&self, time: Duration) -> Self::Sleep {
        self.0.sleep(time)
    }

    fn interval(&self, time: Duration) -> impl Stream<Item = Instant> + Send + 'static {
        self.0.interval(time)
    }

    fn register<H>(&self, _: H) -> io::Result<impl AsyncRead + AsyncWrite + Send + Unpin + 'static> {
        Err::<Socket, _>(io::ErrorKind::Unsupported.into())
    }

    fn tcp_connect_addr(&self, _: SocketAddr) -> impl Future<Output = io::Result<Socket>> + Send + 'static {
        std::future::ready(Err(io::ErrorKind::Unsupported.into()))
    }
}
