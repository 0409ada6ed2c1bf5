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

/// A switch that makes the socket's reads and writes fail. lapin ends the connection at the first such failure.
///
/// Writes have to fail too, because lapin cancels a subscription that is dropped. If the broker got that before it saw the
/// connection end, it would send new messages to a standby before it has taken back the earlier ones.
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

    fn check(&self) -> io::Result<()> {
        if self.is_done.load(SeqCst) {
            let why = "idem has closed the connection";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, why));
        }
        Ok(())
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
        self.cut.check()?;
        self.reader.as_mut().poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.cut.check()?;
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

#[cfg(test)]
mod tests {
    use futures_util::io::{empty, sink};
    use futures_util::{AsyncWriteExt as _, FutureExt as _};

    use super::*;

    #[test]
    fn p14_a_socket_sends_nothing_once_it_is_cut() {
        let cut = Arc::new(Cut::default());
        let mut socket = Socket {
            reader: Box::pin(empty()),
            writer: Box::pin(sink()),
            cut: Arc::clone(&cut),
        };
        let mut write = || socket.write(b"frame").now_or_never().map(|written| written.is_ok());
        assert_eq!(write(), Some(true));
        cut.now();
        assert_eq!(write(), Some(false));
    }
}
