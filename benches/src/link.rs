//! Simulates a network link with latency. The link uses threads, because tokio's timers round up to milliseconds.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// The name of the link's threads.
pub(crate) const THREAD: &str = "link";

static IS_INSTANT: AtomicBool = AtomicBool::new(false);

/// Switches the delay of all links off or on again. Over a slow link, a service's startup would outlast its turn.
#[cfg(feature = "service")]
pub(crate) fn set_instant(is_instant: bool) {
    IS_INSTANT.store(is_instant, Relaxed);
}

/// Returns a local port that leads to the server, and delays each answer.
pub(crate) fn to(host: &str, port: u16, delay: Duration) -> io::Result<u16> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let own = listener.local_addr()?.port();
    let server = (host.to_owned(), port);
    spawn(move || {
        loop {
            forward(listener.accept()?.0, TcpStream::connect(&server)?, delay)?;
        }
    })?;
    Ok(own)
}

fn forward(mut client: TcpStream, mut server: TcpStream, delay: Duration) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let mut to_client = client.try_clone()?;
    let mut to_server = server.try_clone()?;
    spawn(move || {
        io::copy(&mut client, &mut to_server).ok();
        to_server.shutdown(Shutdown::Both)
    })?;
    // Packets travel at the same time, so one does not add its delay to the next.
    let (sent, under_way) = mpsc::channel();
    spawn(move || {
        let mut buffer = vec![0; 65536];
        while let length @ 1.. = server.read(&mut buffer)? {
            let delay = if IS_INSTANT.load(Relaxed) {
                Duration::ZERO
            } else {
                delay
            };
            sent.send((Instant::now() + delay, buffer[..length].to_vec()))
                .map_err(io::Error::other)?;
        }
        Ok(())
    })?;
    spawn(move || {
        for (arrival, packet) in under_way {
            std::thread::sleep(arrival.saturating_duration_since(Instant::now()));
            to_client.write_all(&packet)?;
        }
        Ok(())
    })
}

fn spawn(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new()
        .name(THREAD.to_owned())
        .spawn(work)
        .map(drop)
}
