//! A proxy before a mock Kafka broker, which notes the clients' requests, and can hide partitions or disturb commits.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use rdkafka::types::RDKafkaApiKey;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;

use super::line::{frame, session_timeout_at};

pub(crate) struct KafkaProxy {
    pub(crate) address: String,
    notes: Arc<Mutex<Notes>>,
}

#[derive(Default)]
struct Notes {
    requests: HashMap<i16, usize>,
    session_timeouts: Vec<u32>,
    hidden_partitions: u8,
    /// Commits wait until this is cancelled.
    hold: Option<CancellationToken>,
    /// A partition and an offset, as a commit has them.
    refused_offset: Option<Vec<u8>>,
}

impl KafkaProxy {
    pub(crate) async fn before(broker: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = Self {
            address: listener.local_addr().unwrap().to_string(),
            notes: Arc::default(),
        };
        let broker = broker.to_owned();
        let notes = Arc::clone(&proxy.notes);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(carry(client, broker.clone(), Arc::clone(&notes)));
            }
        });
        proxy
    }

    /// Leaves the last partitions of the topic `orders` out of its metadata. To a client, showing them adds them.
    pub(crate) fn hide_partitions(&self, count: u8) {
        self.notes.lock().unwrap().hidden_partitions = count;
    }

    /// Keeps commits from the broker until the returned token is cancelled.
    pub(crate) fn hold_commits(&self) -> CancellationToken {
        self.notes.lock().unwrap().hold.insert(CancellationToken::new()).clone()
    }

    /// Has the broker store the next commit of this offset for the other partitions only, as if this one were unknown.
    pub(crate) fn refuse_offset_once(&self, partition: i32, offset: i64) {
        let entry = [&partition.to_be_bytes()[..], &offset.to_be_bytes()].concat();
        self.notes.lock().unwrap().refused_offset = Some(entry);
    }

    pub(crate) fn count(&self, request: RDKafkaApiKey) -> usize {
        let notes = self.notes.lock().unwrap();
        notes.requests.get(&(request as i16)).copied().unwrap_or(0)
    }

    /// The milliseconds that each request to join has asked for.
    pub(crate) fn session_timeouts(&self) -> Vec<u32> {
        self.notes.lock().unwrap().session_timeouts.clone()
    }
}

async fn carry(mut client: TcpStream, broker: String, notes: Arc<Mutex<Notes>>) -> std::io::Result<()> {
    let mut broker = TcpStream::connect(broker).await?;
    client.set_nodelay(true)?;
    broker.set_nodelay(true)?;
    let brokers_address = advertised(broker.peer_addr()?.port());
    let own_address = advertised(client.local_addr()?.port());
    let (mut from_client, mut to_client) = client.split();
    let (mut from_broker, mut to_broker) = broker.split();
    let requests = async {
        while let Ok(mut request) = frame(&mut from_client).await {
            notes.lock().unwrap().add(&request[4..]);
            if request[4..6] == (RDKafkaApiKey::OffsetCommit as i16).to_be_bytes() {
                disturb_commit(&mut request, &notes).await;
            }
            to_broker.write_all(&request).await?;
        }
        Ok(())
    };
    let answers = async {
        while let Ok(mut answer) = frame(&mut from_broker).await {
            // Only metadata and the coordinator's name have an address.
            if let Some(at) = find(&answer, &brokers_address) {
                answer[at..at + own_address.len()].copy_from_slice(&own_address);
                hide_partitions(&mut answer, notes.lock().unwrap().hidden_partitions);
            }
            to_client.write_all(&answer).await?;
        }
        Ok(())
    };
    tokio::select! {
        ended = requests => ended,
        ended = answers => ended,
    }
}

async fn disturb_commit(request: &mut [u8], notes: &Mutex<Notes>) {
    let refused = notes.lock().unwrap().refused_offset.take();
    if let Some(entry) = refused {
        let at = find(request, &entry).unwrap();
        request[at..at + 4].copy_from_slice(&i32::MAX.to_be_bytes());
    }
    let hold = notes.lock().unwrap().hold.clone();
    if let Some(hold) = hold {
        hold.cancelled().await;
    }
}

impl Notes {
    fn add(&mut self, request: &[u8]) {
        let kind = i16::from_be_bytes([request[0], request[1]]);
        *self.requests.entry(kind).or_default() += 1;
        if let Some(at) = session_timeout_at(request) {
            let timeout = request[at..at + 4].try_into().unwrap();
            self.session_timeouts.push(u32::from_be_bytes(timeout));
        }
    }
}

fn advertised(port: u16) -> Vec<u8> {
    [&b"127.0.0.1\0\0"[..], &port.to_be_bytes()].concat()
}

/// Edits metadata of version 10 or later, for a topic with one replica and fewer than 127 partitions.
fn hide_partitions(answer: &mut Vec<u8>, hidden: u8) {
    const NAME: &[u8] = b"\x07orders";
    const PARTITION_BYTES: usize = 26;
    let (Some(name), 1..) = (find(answer, NAME), hidden) else {
        return;
    };
    // The topic's id and a flag come before the number of partitions, which is stored plus one.
    let count = name + NAME.len() + 17;
    let end = count + 1 + usize::from(answer[count] - 1) * PARTITION_BYTES;
    answer[count] -= hidden;
    answer.drain(end - usize::from(hidden) * PARTITION_BYTES..end);
    let length = u32::try_from(answer.len() - 4).unwrap();
    answer[..4].copy_from_slice(&length.to_be_bytes());
}

fn find(bytes: &[u8], part: &[u8]) -> Option<usize> {
    bytes.windows(part.len()).position(|window| window == part)
}
