//! An address in front of a broker, which a test can move to another server, slow down, or have garble requests.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// A TCP proxy for a URL of the form `SCHEME://HOST:PORT`.
pub struct Gateway {
    /// The URL that leads through it.
    pub url: String,
    route: Arc<Mutex<Route>>,
}

#[derive(Clone, Default)]
struct Route {
    server: String,
    bytes_per_second: Option<u32>,
    largest_answer: Arc<AtomicUsize>,
    replacement: Option<(&'static [u8], &'static [u8])>,
}

impl Gateway {
    /// Starts a gateway to this URL's server.
    pub async fn to(url: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let gateway = Self {
            url: format!(
                "{}://{}",
                url.split_once("://").unwrap().0,
                listener.local_addr().unwrap()
            ),
            route: Arc::default(),
        };
        gateway.move_to(url);
        let route = Arc::clone(&gateway.route);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(carry(client, Arc::clone(&route)));
            }
        });
        gateway
    }

    /// Leads new connections to this URL's server. The open ones stay where they are, as after a change in the DNS.
    pub fn move_to(&self, url: &str) {
        url.split_once("://")
            .unwrap()
            .1
            .clone_into(&mut self.route.lock().unwrap().server);
    }

    /// Limits the rate of each connection's answers.
    pub fn throttle(&self, bytes_per_second: u32) {
        self.route.lock().unwrap().bytes_per_second = Some(bytes_per_second);
    }

    /// The most bytes that a connection has brought between two requests.
    #[must_use]
    pub fn largest_answer(&self) -> usize {
        self.route.lock().unwrap().largest_answer.load(Relaxed)
    }

    /// From now on, the server gets `to` wherever a request has `from`. They must have the same length.
    pub fn replace(&self, from: &'static str, to: &'static str) {
        self.route.lock().unwrap().replacement = Some((from.as_bytes(), to.as_bytes()));
    }
}

async fn carry(mut client: TcpStream, route: Arc<Mutex<Route>>) -> std::io::Result<()> {
    let route = || route.lock().unwrap().clone();
    let mut server = TcpStream::connect(route().server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let answered = AtomicUsize::new(0);
    let requests = async {
        let mut buffer = vec![0; 1 << 16];
        while let read @ 1.. = from_client.read(&mut buffer).await? {
            if let Some((from, to)) = route().replacement {
                while let Some(at) = buffer[..read].windows(from.len()).position(|window| window == from) {
                    buffer[at..at + to.len()].copy_from_slice(to);
                }
            }
            answered.store(0, Relaxed);
            to_server.write_all(&buffer[..read]).await?;
        }
        Ok(())
    };
    let answers = async {
        let mut buffer = vec![0; 1 << 16];
        while let read @ 1.. = from_server.read(&mut buffer).await? {
            if let Some(rate) = route().bytes_per_second {
                tokio::time::sleep(Duration::from_secs(read as u64) / rate).await;
            }
            let answer = answered.fetch_add(read, Relaxed) + read;
            route().largest_answer.fetch_max(answer, Relaxed);
            to_client.write_all(&buffer[..read]).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = answers => ended,
    }
}
