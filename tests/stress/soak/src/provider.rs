//! The provider that effects call: a process that counts what it charges. No harm is done to it, so its books are the
//! truth.
//!
//! A request is one line: a message's number, and perhaps a key. The answer is the number of a charge, or `busy`.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::Context as _;
use idem::effects::{EffectKey, Failed};
use idem::error::Marked;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, ChildStdout, Command};

use crate::event::tell;
use crate::harm::{Point, reach};

const BUSY: &str = "busy";

/// The supervisor's hold on the process.
pub(crate) struct Provider {
    pub(crate) address: SocketAddr,
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

/// What the provider has done.
#[derive(Debug, Default)]
pub(crate) struct Books {
    /// The message of each charge. A charge's number is its place here.
    pub(crate) charges: Vec<i64>,
    /// How many requests had a key that was already charged.
    pub(crate) repeats: u64,
}

impl Provider {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let mut child = Command::new(std::env::current_exe()?)
            .arg("provider")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no stdout")?).lines();
        let address = lines
            .next_line()
            .await?
            .context("the provider did not start")?
            .parse()?;
        Ok(Self { address, child, lines })
    }

    /// Ends the process.
    pub(crate) async fn close_books(&mut self) -> anyhow::Result<Books> {
        drop(self.child.stdin.take());
        let line = self.lines.next_line().await?.context("the provider ended by itself")?;
        let (charges, repeats) = serde_json::from_str(&line)?;
        Ok(Books { charges, repeats })
    }
}

/// A worker's call. Returns the number of the charge.
pub(crate) async fn charge(provider: SocketAddr, message: i64, key: Option<&EffectKey>) -> Result<i64, Failed> {
    reach(Point::BeforeRequest);
    let connected = TcpStream::connect(provider).await;
    let mut stream = connected.map_err(|error| Failed::rejected(Marked::outage(error)))?;
    let key = key.map_or_default(ToString::to_string);
    stream.write_all(format!("{message} {key}\n").as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    if answer == BUSY {
        return Err(Failed::rejected(Marked::transient(BUSY)));
    }
    let charge = answer.parse()?;
    reach(Point::AfterAnswer);
    Ok(charge)
}

/// The process. It prints its address, serves until stdin is closed, and prints its books.
pub(crate) async fn serve() -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    tell(format_args!("{}", listener.local_addr()?));
    let desk = Arc::new(Mutex::new(Desk::default()));
    let mut stdin = tokio::io::stdin();
    let mut ignored = Vec::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => drop(tokio::spawn(answer(accepted?.0, Arc::clone(&desk)))),
            _ = stdin.read_to_end(&mut ignored) => break,
        }
    }
    let Books { charges, repeats } = &desk.lock().unwrap().books;
    tell(format_args!("{}", serde_json::json!([charges, repeats])));
    Ok(())
}

/// Acts a little later, even if the caller has died meanwhile.
async fn answer(mut stream: TcpStream, desk: Arc<Mutex<Desk>>) -> anyhow::Result<()> {
    let mut request = String::new();
    BufReader::new(&mut stream).read_line(&mut request).await?;
    let request = request.strip_suffix('\n').and_then(|line| line.split_once(' '));
    let (message, key) = request.context("half a request")?;
    tokio::time::sleep(Duration::from_millis(fastrand::u64(..20))).await;
    if fastrand::u8(..50) == 0 {
        return Ok(stream.write_all(BUSY.as_bytes()).await?);
    }
    let charge = desk.lock().unwrap().charge(message.parse()?, key);
    let is_lost = fastrand::u8(..100) == 0;
    if !is_lost {
        stream.write_all(charge.to_string().as_bytes()).await?;
    }
    Ok(())
}

#[derive(Default)]
struct Desk {
    books: Books,
    charges_by_key: HashMap<String, usize>,
}

impl Desk {
    /// Only a key prevents a second charge.
    fn charge(&mut self, message: i64, key: &str) -> usize {
        if let Some(charge) = self.charges_by_key.get(key) {
            self.books.repeats += 1;
            return *charge;
        }
        let charge = self.books.charges.len();
        self.books.charges.push(message);
        if !key.is_empty() {
            self.charges_by_key.insert(key.to_owned(), charge);
        }
        charge
    }
}
