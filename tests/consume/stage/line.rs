use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// A TCP proxy that can be cut, and stay down.
pub(crate) struct Line {
    pub(crate) address: String,
    /// Each change cuts the connections.
    is_up: watch::Sender<bool>,
    pub(crate) ignored: Arc<Mutex<Ignored>>,
}

/// Connections that stay open and never get an answer.
#[derive(Default)]
pub(crate) struct Ignored {
    pub(crate) takes_new: bool,
    pub(crate) connections: Vec<TcpStream>,
}

impl Line {
    /// In front of a URL's server.
    pub(crate) async fn to(url: &str) -> Self {
        Self::start(url, Requests::Any).await
    }

    /// In front of a server without credentials in its URL. Also returns the URL that leads through it.
    pub(crate) async fn before(url: &str) -> (Self, String) {
        let (scheme, server) = url.split_once("://").unwrap();
        let line = Self::to(server).await;
        let url = format!("{scheme}://{}", line.address);
        (line, url)
    }

    /// Tansu's groups never form again if their leader leaves during a rebalance. So this line drops each request to
    /// leave, and the member's session expires instead.
    pub(crate) async fn to_kafka(address: &str) -> Self {
        Self::start(address, Requests::AllButLeaving).await
    }

    async fn start(url: &str, requests: Requests) -> Self {
        let (server, listener) = (address(url).to_owned(), TcpListener::bind("127.0.0.1:0").await.unwrap());
        let (address, (is_up, state)) = (listener.local_addr().unwrap().to_string(), watch::channel(true));
        let ignored = Arc::<Mutex<Ignored>>::default();
        let shared = Arc::clone(&ignored);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let mut ignored = shared.lock().unwrap();
                if ignored.takes_new {
                    ignored.connections.push(client);
                } else {
                    tokio::spawn(carry(client, server.clone(), requests, state.clone()));
                }
            }
        });
        Self {
            address,
            is_up,
            ignored,
        }
    }

    pub(crate) fn url(&self, url: &str) -> String {
        url.replacen(address(url), &self.address, 1)
    }

    pub(crate) fn down(&self) {
        self.is_up.send_replace(false);
    }

    /// If it is up already, this is a cut.
    pub(crate) fn up(&self) {
        self.is_up.send_replace(true);
    }
}

#[derive(Clone, Copy)]
enum Requests {
    Any,
    AllButLeaving,
}

async fn carry(
    mut client: TcpStream,
    server: String,
    requests: Requests,
    mut is_up: watch::Receiver<bool>,
) -> std::io::Result<()> {
    if !*is_up.borrow_and_update() {
        return Ok(());
    }
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (client.split(), server.split());
    let forward = async {
        const LEAVE_GROUP: [u8; 2] = 13_u16.to_be_bytes();
        if let Requests::Any = requests {
            return copy(&mut from_client, &mut to_server).await.map(drop);
        }
        let mut from_client = BufReader::new(from_client);
        loop {
            let length = from_client.read_u32().await?;
            let mut request = length.to_be_bytes().to_vec();
            request.resize(4 + length as usize, 0);
            from_client.read_exact(&mut request[4..]).await?;
            if request[4..6] == LEAVE_GROUP {
                return Ok(());
            }
            to_server.write_all(&request).await?;
        }
    };
    tokio::select! {
        forwarded = forward => forwarded,
        copied = copy(&mut from_server, &mut to_client) => copied.map(drop),
        _ = is_up.changed() => Ok(()),
    }
}

fn address(url: &str) -> &str {
    let rest = url.split_once('@').map_or(url, |(_, rest)| rest);
    rest.split(['/', '?']).next().unwrap()
}
