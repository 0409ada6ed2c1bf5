//! A TCP proxy between a relay and its database, whose connections go silent or break.

use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

#[derive(Default)]
pub(crate) struct Faults {
    /// Whether a connection that sends anything now goes silent for good.
    pub(crate) is_silent: bool,
    /// Whether a connection that sends anything now is cut.
    pub(crate) is_down: bool,
    /// The next connection that sends this text goes silent for good.
    pub(crate) silent_at: Option<&'static str>,
    /// A connection is cut in an answer that is longer than this.
    pub(crate) longest_answer: Option<usize>,
    /// How many connections have gone silent.
    pub(crate) silenced: usize,
}

pub(crate) struct Network {
    pub(crate) url: String,
    faults: Arc<Mutex<Faults>>,
}

impl Network {
    /// For SQLite, it changes nothing.
    pub(crate) async fn before(url: &str) -> Self {
        let faults = Arc::<Mutex<Faults>>::default();
        let Some((_, rest)) = url.split_once('@') else {
            let url = url.to_owned();
            return Self { url, faults };
        };
        let server = rest.split(['/', '?']).next().unwrap().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replacen(&server, &listener.local_addr().unwrap().to_string(), 1);
        let shared = Arc::clone(&faults);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(&server).await.unwrap();
                tokio::spawn(forward(client, server, Arc::clone(&shared)));
            }
        });
        Self { url, faults }
    }

    pub(crate) fn with<T>(&self, change: impl FnOnce(&mut Faults) -> T) -> T {
        change(&mut self.faults.lock().unwrap())
    }
}

async fn forward(mut client: TcpStream, mut server: TcpStream, faults: Arc<Mutex<Faults>>) -> Option<()> {
    client.set_nodelay(true).ok()?;
    server.set_nodelay(true).ok()?;
    let mut request = vec![0; 65536];
    let mut answer = vec![0; 65536];
    let mut answered = 0;
    loop {
        tokio::select! {
            read = client.read(&mut request) => {
                let request = &request[..read.ok().filter(|read| *read > 0)?];
                if goes_silent(&mut faults.lock().unwrap(), request)? {
                    break;
                }
                answered = 0;
                server.write_all(request).await.ok()?;
            }
            read = server.read(&mut answer) => {
                let answer = &answer[..read.ok().filter(|read| *read > 0)?];
                answered += answer.len();
                if faults.lock().unwrap().longest_answer.is_some_and(|longest| answered > longest) {
                    return None;
                }
                client.write_all(answer).await.ok()?;
            }
        }
    }
    drop(server);
    tokio::io::copy(&mut client, &mut tokio::io::sink())
        .await
        .ok()
        .map(drop)
}

/// `None` if the connection is to be cut.
fn goes_silent(faults: &mut Faults, request: &[u8]) -> Option<bool> {
    let is_in_request = |text: &mut &str| String::from_utf8_lossy(request).contains(*text);
    let is_silent = faults.is_silent || faults.silent_at.take_if(is_in_request).is_some();
    faults.silenced += usize::from(is_silent);
    if faults.is_down && !is_silent {
        return None;
    }
    Some(is_silent)
}
