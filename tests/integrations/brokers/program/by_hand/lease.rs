//! For the brokers that lend their messages: a window, acknowledgements in batches, and a heartbeat.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use idem_consume_tests::Setup;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{interval, sleep};
use tokio_util::sync::CancellationToken;

use super::{Arrival, Connection, Ticket};

pub(super) trait Api: Sized + Send + Sync + 'static {
    fn connect(setup: &Setup) -> impl Future<Output = anyhow::Result<Self>> + Send;

    /// Passes on up to `room` messages, and returns within seconds.
    fn fetch(&self, room: usize, pass: impl FnMut(Fetched) + Send) -> impl Future<Output = anyhow::Result<()>> + Send;

    fn tell(&self, handles: &[String], news: News) -> impl Future<Output = anyhow::Result<()>> + Send;

    fn forward(&self, payload: &[u8], reason: &str) -> impl Future<Output = anyhow::Result<()>> + Send;
}

pub(super) struct Fetched {
    pub(super) handle: String,
    pub(super) id: Option<String>,
    pub(super) key: Vec<u8>,
    pub(super) payload: Vec<u8>,
    pub(super) is_redelivered: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum News {
    Done,
    Alive,
    Returned,
}

pub(super) struct Leases<A> {
    shared: Arc<Shared<A>>,
    arrivals: mpsc::UnboundedReceiver<anyhow::Result<Arrival<Number<A>>>>,
    tasks: [JoinHandle<()>; 2],
}

struct Shared<A> {
    api: A,
    handles: Mutex<BTreeMap<u64, String>>,
    freed: Notify,
}

impl<A: Api> Connection for Leases<A> {
    type Ticket = Number<A>;

    async fn open(setup: &Setup, released: CancellationToken) -> anyhow::Result<Self> {
        let shared = Arc::new(Shared {
            api: A::connect(setup).await?,
            handles: Mutex::default(),
            freed: Notify::new(),
        });
        let (sender, arrivals) = mpsc::unbounded_channel();
        let (done, numbers) = mpsc::unbounded_channel();
        let window = usize::from(setup.window);
        let lease = setup.session;
        let fetching = Arc::clone(&shared);
        let keeping = Arc::clone(&shared);
        let errors = sender.clone();
        let fetcher = tokio::spawn(async move {
            let mut number = 0;
            while !released.is_cancelled() {
                let room = window.saturating_sub(fetching.handles().len());
                if room == 0 {
                    released.run_until_cancelled(fetching.freed.notified()).await;
                    continue;
                }
                let fetched = fetching.api.fetch(room, |fetched| {
                    number += 1;
                    fetching.handles().insert(number, fetched.handle);
                    let arrival = Arrival {
                        id: fetched.id,
                        key: fetched.key,
                        payload: fetched.payload,
                        is_redelivered: fetched.is_redelivered,
                        released: released.clone(),
                        ticket: Number(number, done.clone(), Arc::clone(&fetching)),
                    };
                    sender.send(Ok(arrival)).ok();
                });
                if let Err(error) = fetched.await {
                    return drop(sender.send(Err(error)));
                }
            }
        });
        let keeper = tokio::spawn(async move {
            if let Err(error) = keeping.keep(numbers, lease).await {
                errors.send(Err(error)).ok();
            }
        });
        Ok(Self {
            shared,
            arrivals,
            tasks: [fetcher, keeper],
        })
    }

    async fn next(&mut self) -> anyhow::Result<Arrival<Number<A>>> {
        self.arrivals.recv().await.context("the tasks have ended")?
    }

    async fn close(self) -> anyhow::Result<()> {
        drop(self.arrivals);
        for task in self.tasks {
            task.await?;
        }
        self.shared.tell_all(News::Returned).await
    }
}

impl<A: Api> Shared<A> {
    async fn keep(&self, mut done: mpsc::UnboundedReceiver<u64>, lease: Duration) -> anyhow::Result<()> {
        let mut heartbeat = interval(lease / 3);
        loop {
            let first = tokio::select! {
                _ = heartbeat.tick() => {
                    self.tell_all(News::Alive).await?;
                    continue;
                }
                first = done.recv() => first,
            };
            let Some(first) = first else { return Ok(()) };
            sleep(Duration::from_millis(25)).await;
            let numbers = std::iter::once(first).chain(std::iter::from_fn(|| done.try_recv().ok()));
            let handles: Vec<_> = numbers.filter_map(|number| self.handles().remove(&number)).collect();
            self.api.tell(&handles, News::Done).await?;
            self.freed.notify_one();
        }
    }

    async fn tell_all(&self, news: News) -> anyhow::Result<()> {
        let handles: Vec<_> = self.handles().values().cloned().collect();
        if handles.is_empty() {
            return Ok(());
        }
        self.api.tell(&handles, news).await
    }

    fn handles(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.handles.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(super) struct Number<A>(u64, mpsc::UnboundedSender<u64>, Arc<Shared<A>>);

impl<A: Api> Ticket for Number<A> {
    async fn acknowledge(&self) -> bool {
        self.1.send(self.0).is_ok()
    }

    async fn forward(&self, payload: &[u8], reason: &str) -> anyhow::Result<()> {
        self.2.api.forward(payload, reason).await
    }
}
