//! A proxy through which a test cuts or delays the connections to a server.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// A TCP proxy that can be cut, and stay down.
pub(crate) struct Line {
    pub(crate) address: String,
    /// Each change cuts the connections.
    is_up: watch::Sender<bool>,
    frozen: CancellationToken,
    trap: Trap,
    tokens: Tokens,
    pub(crate) ignored: Arc<Mutex<Ignored>>,
}

/// The bytes of a request to hold back, and who gets the means to release it.
type Trap = Arc<Mutex<Option<(&'static [u8], oneshot::Sender<oneshot::Sender<()>>)>>>;

/// The OAuth tokens that clients of Kafka have shown.
type Tokens = Arc<Mutex<Vec<String>>>;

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
    /// leave, and the member's session expires instead. The line also answers for OAuth, which Tansu lacks.
    pub(crate) async fn to_kafka(address: &str) -> Self {
        Self::start(address, Requests::AllButLeaving).await
    }

    async fn start(url: &str, requests: Requests) -> Self {
        let server = address(url).to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (is_up, state) = watch::channel(true);
        let ignored = Arc::<Mutex<Ignored>>::default();
        let shared = Arc::clone(&ignored);
        let frozen = CancellationToken::new();
        let freezing = frozen.clone();
        let trap = Trap::default();
        let tokens = Tokens::default();
        let shared_with_carriers = (Arc::clone(&trap), Arc::clone(&tokens));
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let mut ignored = shared.lock().unwrap();
                if ignored.takes_new {
                    ignored.connections.push(client);
                } else {
                    let carrying = carry(
                        client,
                        server.clone(),
                        requests,
                        state.clone(),
                        shared_with_carriers.clone(),
                    );
                    let frozen = freezing.clone();
                    tokio::spawn(async move {
                        let mut carrying = Box::pin(carrying);
                        if frozen.run_until_cancelled(&mut carrying).await.is_none() {
                            std::future::pending::<()>().await;
                        }
                    });
                }
            }
        });
        Self {
            address,
            is_up,
            frozen,
            trap,
            tokens,
            ignored,
        }
    }

    pub(crate) fn url(&self, url: &str) -> String {
        url.replacen(address(url), &self.address, 1)
    }

    pub(crate) fn down(&self) {
        self.is_up.send_replace(false);
    }

    /// From now on, all connections stay open and carry nothing.
    pub(crate) fn freeze(&self) {
        self.frozen.cancel();
    }

    /// Holds back the next request that has these bytes. The request goes on when what is received here is dropped.
    pub(crate) fn hold(&self, bytes: &'static [u8]) -> oneshot::Receiver<oneshot::Sender<()>> {
        let (caught, held) = oneshot::channel();
        *self.trap.lock().unwrap() = Some((bytes, caught));
        held
    }

    pub(crate) fn tokens(&self) -> Vec<String> {
        self.tokens.lock().unwrap().clone()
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
    (trap, tokens): (Trap, Tokens),
) -> std::io::Result<()> {
    if !*is_up.borrow_and_update() {
        return Ok(());
    }
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    if let Requests::AllButLeaving = requests {
        authenticate(&mut client, &mut server, &tokens).await?;
    }
    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let forward = async {
        const LEAVE_GROUP: [u8; 2] = 13_u16.to_be_bytes();
        if let Requests::Any = requests {
            let mut request = Vec::with_capacity(8192);
            while from_client.read_buf(&mut request).await? > 0 {
                let has = |bytes: &[u8]| request.windows(bytes.len()).any(|part| part == bytes);
                let sprung = trap.lock().unwrap().take_if(|(bytes, _)| has(bytes));
                if let Some((_, caught)) = sprung {
                    let (release, released) = oneshot::channel();
                    caught.send(release).ok();
                    released.await.ok();
                }
                to_server.write_all(&request).await?;
                request.clear();
            }
            return Ok(());
        }
        let mut from_client = BufReader::new(from_client);
        loop {
            let mut request = frame(&mut from_client).await?;
            if request[4..6] == LEAVE_GROUP {
                return Ok(());
            }
            shorten_session(&mut request[4..]);
            to_server.write_all(&request).await?;
        }
    };
    tokio::select! {
        forwarded = forward => forwarded,
        copied = copy(&mut from_server, &mut to_client) => copied.map(drop),
        _ = is_up.changed() => Ok(()),
    }
}

/// A request or an answer of Kafka, with its length.
pub(super) async fn frame(from: &mut (impl AsyncRead + Unpin)) -> std::io::Result<Vec<u8>> {
    let length = from.read_u32().await?;
    let mut frame = length.to_be_bytes().to_vec();
    frame.resize(4 + length as usize, 0);
    from.read_exact(&mut frame[4..]).await?;
    Ok(frame)
}

/// Serves the first requests of a client whose name is `oauth`, until it has shown a token.
async fn authenticate(client: &mut TcpStream, server: &mut TcpStream, tokens: &Tokens) -> std::io::Result<()> {
    const SASL_HANDSHAKE: u8 = 17;
    const API_VERSIONS: u8 = 18;
    const SASL_AUTHENTICATE: u8 = 36;
    // The name follows the length, eight bytes of header, and its own length.
    let mut start = [0; 19];
    while (1..start.len()).contains(&client.peek(&mut start).await?) {
        tokio::task::yield_now().await;
    }
    if !start.ends_with(b"oauth") {
        return Ok(());
    }
    loop {
        let request = frame(client).await?;
        let kind = request[5];
        let version = request[7];
        let correlation = &request[8..12];
        let body: &[u8] = match kind {
            API_VERSIONS => {
                server.write_all(&request).await?;
                client.write_all(&frame(server).await?).await?;
                continue;
            }
            // No error, and one mechanism.
            SASL_HANDSHAKE => b"\0\0\0\0\0\x01\0\x0bOAUTHBEARER",
            // No error, message or data. Version 1 adds the session's lifetime, which has no limit here.
            SASL_AUTHENTICATE => &[0; 16][..if version == 0 { 8 } else { 16 }],
            _ => return Err(std::io::Error::other("the client has not authenticated")),
        };
        let length = u32::try_from(4 + body.len()).unwrap().to_be_bytes();
        client.write_all(&[&length, correlation, body].concat()).await?;
        if let Some((_, token)) = String::from_utf8_lossy(&request).split_once("auth=Bearer ") {
            tokens.lock().unwrap().push(token.trim_end_matches('\x01').to_owned());
            return Ok(());
        }
    }
}

/// The session timeout of a Kafka consumer that stays in its group until the next consumer joins, however slow it is.
///
/// The client's timers outlast the test, while Tansu is told three seconds. Tansu expires a member only when another
/// member sends a request. It also delays each join by half of the timeout, so it cannot be told the long one.
pub(super) const UNTIL_REPLACED: Duration = Duration::from_mins(4);

fn shorten_session(request: &mut [u8]) {
    if let Some(at) = session_timeout_at(request)
        && request[at..at + 4] == u32::try_from(UNTIL_REPLACED.as_millis()).unwrap().to_be_bytes()
    {
        request[at..at + 4].copy_from_slice(&3000_u32.to_be_bytes());
    }
}

/// Where a request to join a group has its session timeout. Any other request has none.
pub(super) fn session_timeout_at(request: &[u8]) -> Option<usize> {
    const JOIN_GROUP: [u8; 2] = 11_u16.to_be_bytes();
    if request[..2] != JOIN_GROUP {
        return None;
    }
    // Up to version 5, the timeout follows eight bytes of header, the client's name and the group's name.
    let after_string = |at: usize| at + 2 + usize::from(u16::from_be_bytes([request[at], request[at + 1]]));
    Some(after_string(after_string(8)))
}

fn address(url: &str) -> &str {
    let rest = url.split_once('@').map_or(url, |(_, rest)| rest);
    rest.split(['/', '?']).next().unwrap()
}
