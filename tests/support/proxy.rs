use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// How a client's messages are framed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Wire {
    /// A type byte and a length, after an untyped start-up message.
    Postgres,
    /// A three-byte length and a sequence number, which is 0 in every command.
    MySql,
}

/// A TCP proxy in front of a server. It counts the requests that a client waits for, and can swallow the answer to one.
pub struct Proxy {
    /// The address on which it listens.
    pub address: SocketAddr,
    state: Arc<State>,
}

/// Returns the text that PostgreSQL gets in place of a simple query, if any.
type Rewrite = fn(&str) -> Option<&'static str>;

struct State {
    wire: Wire,
    round_trips: AtomicUsize,
    /// The bytes in both directions.
    bytes: AtomicUsize,
    /// The statements seen, if they are text.
    statements: Mutex<Vec<String>>,
    /// What each round trip asked for, once `Proxy::record` has been called.
    recording: Mutex<Option<Recording>>,
    /// Cuts the connection after a request with this text has reached the server, before its answer comes back.
    cut_answer_to: Mutex<Option<&'static str>>,
    cut: AtomicBool,
    /// Passes on nothing more of a connection, not even its end, after a request with this text.
    freeze_after: Mutex<Option<&'static str>>,
    has_frozen: AtomicBool,
    /// Inserts a stray answer before the answer to a request with this text.
    stale_answer_before: Mutex<Option<&'static str>>,
    /// A text in requests, and one of the same length that the server gets instead.
    replace: Mutex<Option<(&'static str, &'static str)>>,
    rewrite: Mutex<Option<Rewrite>>,
    /// Ends a PostgreSQL client's connection with a FATAL error of this code at each request with this text.
    end_at: Mutex<Option<(&'static str, &'static str)>>,
    ended: AtomicUsize,
    /// How long each answer is delayed, so that the client always has to wait for it.
    delay: Duration,
}

impl Proxy {
    /// Starts a proxy in front of the server in a URL. Every answer takes at least this long.
    pub async fn start(wire: Wire, url: &str, delay: Duration) -> Self {
        let server = address(url).to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let state = Arc::new(State {
            wire,
            round_trips: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            statements: Mutex::default(),
            recording: Mutex::default(),
            cut_answer_to: Mutex::default(),
            cut: AtomicBool::new(false),
            freeze_after: Mutex::default(),
            has_frozen: AtomicBool::new(false),
            stale_answer_before: Mutex::default(),
            replace: Mutex::default(),
            rewrite: Mutex::default(),
            end_at: Mutex::default(),
            ended: AtomicUsize::new(0),
            delay,
        });
        let shared = Arc::clone(&state);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let server = TcpStream::connect(&server).await.expect("the server");
                tokio::spawn(serve(client, server, Arc::clone(&shared)));
            }
        });
        Self { address, state }
    }

    /// The same URL, through the proxy.
    #[must_use]
    pub fn url(&self, url: &str) -> String {
        url.replacen(address(url), &self.address.to_string(), 1)
    }

    /// The number of round trips since the last call, and their statements.
    #[must_use]
    pub fn take(&self) -> (usize, Vec<String>) {
        let statements = std::mem::take(&mut *self.state.statements.lock().unwrap());
        (self.state.round_trips.swap(0, Ordering::SeqCst), statements)
    }

    /// Starts to record what each round trip asks for. The proxy must have only one client.
    pub fn record(&self) {
        *self.state.recording.lock().unwrap() = Some(Recording::default());
    }

    /// One text for each round trip since the last call: its SQL, or a word in parentheses.
    #[must_use]
    pub fn take_recorded(&self) -> Vec<String> {
        let mut recording = self.state.recording.lock().unwrap();
        std::mem::take(&mut recording.as_mut().expect("the proxy records").requests)
    }

    /// The bytes that have passed in either direction since the last call.
    #[must_use]
    pub fn take_bytes(&self) -> usize {
        self.state.bytes.swap(0, Ordering::SeqCst)
    }

    /// Lets the next request that contains `text` reach the server, and cuts the connection instead of answering.
    pub fn cut_answer_to(&self, text: &'static str) {
        self.state.cut.store(false, Ordering::SeqCst);
        *self.state.cut_answer_to.lock().unwrap() = Some(text);
    }

    /// Lets the next request that contains `text` reach the server, and then keeps that connection open and silent, as
    /// a suspended machine does.
    pub fn freeze_after(&self, text: &'static str) {
        *self.state.freeze_after.lock().unwrap() = Some(text);
    }

    /// Whether a connection has been frozen.
    #[must_use]
    pub fn has_frozen(&self) -> bool {
        self.state.has_frozen.load(Ordering::SeqCst)
    }

    /// Puts a MySQL client out of step: before the answer to the next request that contains `text`, it gets an OK that
    /// answers nothing.
    pub fn stale_answer_before(&self, text: &'static str) {
        *self.state.stale_answer_before.lock().unwrap() = Some(text);
    }

    /// From now on, the server gets `to` wherever a request has `from`. They must have the same length.
    pub fn replace(&self, from: &'static str, to: &'static str) {
        *self.state.replace.lock().unwrap() = Some((from, to));
    }

    /// From now on, PostgreSQL gets what this function returns in place of a simple query. Call it while no request is under way.
    pub fn rewrite(&self, rewrite: Rewrite) {
        *self.state.rewrite.lock().unwrap() = Some(rewrite);
    }

    /// From now on, a request with `text` does not reach PostgreSQL. It gets a FATAL error with this SQLSTATE, and its
    /// connection is closed.
    pub fn end_connections_at(&self, text: &'static str, code: &'static str) {
        *self.state.end_at.lock().unwrap() = Some((text, code));
    }

    /// How many connections were ended that way.
    #[must_use]
    pub fn ended_connections(&self) -> usize {
        self.state.ended.load(Ordering::SeqCst)
    }

    /// Whether the connection has been cut.
    #[must_use]
    pub fn has_cut(&self) -> bool {
        self.state.cut.load(Ordering::SeqCst)
    }
}

/// The host and port of a URL.
fn address(url: &str) -> &str {
    let start = url.find('@').map_or(0, |at| at + 1);
    let rest = &url[start..];
    &rest[..rest.find(['/', '?']).unwrap_or(rest.len())]
}

async fn serve(client: TcpStream, server: TcpStream, state: Arc<State>) {
    client.set_nodelay(true).ok();
    server.set_nodelay(true).ok();
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let fault = Arc::new(Fault::default());
    let answers = tokio::spawn(answers(from_server, to_client, Arc::clone(&fault), Arc::clone(&state)));
    requests(from_client, to_server, &state, &fault).await;
    answers.await.ok();
}

/// What to do to a connection's next answer.
#[derive(Default)]
struct Fault {
    cut: AtomicBool,
    stale_answer: AtomicBool,
    /// The SQLSTATE to send once the server has closed its side.
    fatal: Mutex<Option<&'static str>>,
}

/// An OK with no rows and no id, within a transaction.
const MYSQL_OK: [u8; 11] = [7, 0, 0, 1, 0, 0, 0, 3, 0, 0, 0];

/// Forwards answers until the connection is to be cut.
async fn answers(mut server: OwnedReadHalf, mut client: OwnedWriteHalf, fault: Arc<Fault>, state: Arc<State>) {
    let mut buffer = vec![0; 65536];
    while let Ok(read @ 1..) = server.read(&mut buffer).await {
        state.bytes.fetch_add(read, Ordering::SeqCst);
        tokio::time::sleep(state.delay).await;
        if fault.stale_answer.swap(false, Ordering::SeqCst) {
            client.write_all(&MYSQL_OK).await.ok();
        }
        if fault.cut.load(Ordering::SeqCst) || client.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
    let fatal = *fault.fatal.lock().unwrap();
    if let Some(code) = fatal {
        client.write_all(&fatal_error(code)).await.ok();
    }
}

/// PostgreSQL's `ErrorResponse`, with the severity FATAL.
fn fatal_error(code: &str) -> Vec<u8> {
    let fields = format!("SFATAL\0VFATAL\0C{code}\0Mthe proxy has ended the connection\0\0");
    let length = u32::try_from(4 + fields.len()).unwrap();
    [b"E".as_slice(), &length.to_be_bytes(), fields.as_bytes()].concat()
}

async fn requests(mut client: OwnedReadHalf, mut server: OwnedWriteHalf, state: &State, fault: &Fault) {
    let mut pending = Vec::new();
    let mut started = state.wire == Wire::MySql;
    let mut buffer = vec![0; 65536];
    while let Ok(read @ 1..) = client.read(&mut buffer).await {
        state.bytes.fetch_add(read, Ordering::SeqCst);
        pending.extend_from_slice(&buffer[..read]);
        let rewrite = *state.rewrite.lock().unwrap();
        let mut rewritten = Vec::new();
        let mut freezes = false;
        while let Some(length) = frame(state.wire, started, &pending) {
            let message: Vec<u8> = pending.drain(..length).collect();
            rewritten.extend(rewrite.map_or_default(|rewrite| rewrite_query(&message, rewrite)));
            if started {
                count(state, &message);
                if let Some(recording) = &mut *state.recording.lock().unwrap() {
                    recording.add(state.wire, &message);
                }
            }
            started = true;
            let text = String::from_utf8_lossy(&message);
            let end_at = *state.end_at.lock().unwrap();
            if let Some((_, code)) = end_at.filter(|(wanted, _)| text.contains(wanted)) {
                *fault.fatal.lock().unwrap() = Some(code);
                state.ended.fetch_add(1, Ordering::SeqCst);
                return;
            }
            let mut freeze_after = state.freeze_after.lock().unwrap();
            freezes |= freeze_after.take_if(|wanted| text.contains(*wanted)).is_some();
            let mut before = state.stale_answer_before.lock().unwrap();
            if before.is_some_and(|wanted| text.contains(wanted)) {
                *before = None;
                fault.stale_answer.store(true, Ordering::SeqCst);
            }
            let mut wanted = state.cut_answer_to.lock().unwrap();
            if wanted.is_some_and(|wanted| text.contains(wanted)) {
                *wanted = None;
                fault.cut.store(true, Ordering::SeqCst);
                state.cut.store(true, Ordering::SeqCst);
            }
        }
        let replace = *state.replace.lock().unwrap();
        if let Some((from, to)) = replace {
            while let Some(at) = buffer[..read]
                .windows(from.len())
                .position(|window| window == from.as_bytes())
            {
                buffer[at..at + to.len()].copy_from_slice(to.as_bytes());
            }
        }
        let bytes = if rewrite.is_some() { &rewritten } else { &buffer[..read] };
        if server.write_all(bytes).await.is_err() {
            return;
        }
        if freezes {
            state.has_frozen.store(true, Ordering::SeqCst);
            std::future::pending::<()>().await;
        }
    }
}

/// Applies the function to a message, if that is a simple query of PostgreSQL.
fn rewrite_query(message: &[u8], rewrite: Rewrite) -> Vec<u8> {
    let text = message
        .strip_prefix(b"Q")
        .map(|query| String::from_utf8_lossy(&query[4..]));
    let Some(text) = text.as_deref().and_then(rewrite) else {
        return message.to_vec();
    };
    let length = u32::try_from(4 + text.len() + 1).unwrap();
    [b"Q".as_slice(), &length.to_be_bytes(), text.as_bytes(), b"\0"].concat()
}

/// The length of the first message, if it is complete.
fn frame(wire: Wire, started: bool, bytes: &[u8]) -> Option<usize> {
    let length = match wire {
        Wire::MySql => {
            let header = bytes.get(..4)?;
            4 + u32::from_le_bytes([header[0], header[1], header[2], 0]) as usize
        }
        Wire::Postgres if started => {
            let header = bytes.get(1..5)?;
            1 + u32::from_be_bytes([header[0], header[1], header[2], header[3]]) as usize
        }
        Wire::Postgres => {
            let header = bytes.get(..4)?;
            u32::from_be_bytes([header[0], header[1], header[2], header[3]]) as usize
        }
    };
    if bytes.len() >= length { Some(length) } else { None }
}

/// On PostgreSQL, a client waits after a simple query or a sync; on MySQL, after every command except the closing of a
/// statement.
fn count(state: &State, message: &[u8]) {
    let is_round_trip = match state.wire {
        Wire::Postgres => matches!(message[0], b'Q' | b'S'),
        Wire::MySql => message[3] == 0 && message.get(4) != Some(&0x19),
    };
    let body = &message[5.min(message.len())..];
    let is_text = match state.wire {
        Wire::Postgres => matches!(message[0], b'Q' | b'P'),
        Wire::MySql => message[3] == 0 && matches!(message.get(4), Some(0x03 | 0x16)),
    };
    if is_text {
        let text = String::from_utf8_lossy(body).replace('\0', " ");
        state.statements.lock().unwrap().push(text.trim().to_owned());
    }
    if is_round_trip {
        state.round_trips.fetch_add(1, Ordering::SeqCst);
    }
}

/// The requests of one connection.
#[derive(Default)]
struct Recording {
    requests: Vec<String>,
    /// The SQL of PostgreSQL's prepared statements, by their names.
    prepared: HashMap<String, String>,
    /// What the client has asked of PostgreSQL since its last sync.
    unsynced: Option<String>,
}

impl Recording {
    fn add(&mut self, wire: Wire, message: &[u8]) {
        let body = String::from_utf8_lossy(&message[5.min(message.len())..]);
        let request = match wire {
            Wire::Postgres => self.read_postgres(message[0], &body),
            Wire::MySql if message[3] == 0 => read_mysql(message[4], &body),
            Wire::MySql => None,
        };
        self.requests.extend(request);
    }

    /// Returns the request if this message completes one.
    fn read_postgres(&mut self, kind: u8, body: &str) -> Option<String> {
        let mut texts = body.split('\0').map(str::to_owned);
        match kind {
            b'Q' => return texts.next(),
            b'S' => return Some(self.unsynced.take().unwrap_or_else(|| "(ping)".to_owned())),
            b'P' => {
                self.prepared.insert(texts.next()?, texts.next()?);
                self.unsynced = Some("(prepare)".to_owned());
            }
            b'B' => self.unsynced = self.prepared.get(&texts.nth(1)?).cloned(),
            _ => {}
        }
        None
    }
}

fn read_mysql(command: u8, body: &str) -> Option<String> {
    let request = match command {
        0x03 => body,
        0x0e => "(ping)",
        0x16 => "(prepare)",
        0x17 => "(execute a prepared statement)",
        _ => return None,
    };
    Some(request.to_owned())
}
