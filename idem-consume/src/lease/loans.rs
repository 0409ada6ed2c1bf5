//! The messages that a session has on loan. It extends their leases until they are settled.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use idem::Received;
use tokio::sync::{Notify, RwLock, mpsc};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use crate::broker::{Letter, Receipt, Terms};
use crate::error::Error;

/// How long any request may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// How long an acknowledgement waits for others to share its request.
const LINGER: Duration = Duration::from_millis(50);

/// What a broker is told about the messages that it has lent.
pub(crate) trait Lender: Send + Sync + 'static {
    /// What identifies a delivery to the broker.
    type Loan: Send + Sync + 'static;

    /// How long a lease lasts.
    fn lease(&self) -> Duration;

    fn acknowledge(&self, loans: &[Arc<Self::Loan>]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Starts their leases again, without counting a delivery.
    fn extend(&self, loans: &[Arc<Self::Loan>]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Whether the broker would deliver the message again after this delay.
    fn can_postpone(&self, loan: &Self::Loan, after: Duration) -> bool;

    /// Has them delivered again after a delay. `false` if the broker has refused one.
    fn give_back(&self, loans: &[Arc<Self::Loan>], after: Duration)
    -> impl Future<Output = Result<bool, Error>> + Send;

    /// As [`Receipt::forward`].
    fn forward(&self, loan: &Self::Loan, letter: Letter<'_>) -> impl Future<Output = Result<(), Error>> + Send;
}

/// The handle with which a source lends messages to the loop. The keeper ends with the last one.
pub(crate) struct Loans<L: Lender> {
    pub(super) book: Arc<Book<L>>,
    acknowledged: mpsc::UnboundedSender<u64>,
}

pub(super) struct Book<L: Lender> {
    lender: L,
    pub(super) terms: Terms,
    window: usize,
    /// By the order of their arrival.
    open: Mutex<BTreeMap<u64, Arc<L::Loan>>>,
    arrivals: AtomicU64,
    freed: Notify,
    /// An extension that overtook a postponement would replace its delay.
    extending: RwLock<()>,
    /// Cancelled when the session has failed or is gone. Its leases are then left to run out.
    pub(super) abandoned: CancellationToken,
}

impl<L: Lender> Loans<L> {
    /// Also returns what the keeper needs.
    pub(super) fn new(lender: L, window: usize, terms: Terms) -> (Self, mpsc::UnboundedReceiver<u64>) {
        let (acknowledged, numbers) = mpsc::unbounded_channel();
        let book = Arc::new(Book {
            lender,
            terms,
            window,
            open: Mutex::default(),
            arrivals: AtomicU64::new(0),
            freed: Notify::new(),
            extending: RwLock::new(()),
            abandoned: CancellationToken::new(),
        });
        (Self { book, acknowledged }, numbers)
    }

    pub(crate) fn terms(&self) -> &Terms {
        &self.book.terms
    }

    /// From now on the message is kept alive, also while it only waits.
    pub(crate) fn lend(&self, loan: L::Loan) -> Box<dyn Receipt> {
        let (number, loan) = (self.book.arrivals.fetch_add(1, Relaxed), Arc::new(loan));
        self.book.open().insert(number, Arc::clone(&loan));
        let loans = Self {
            book: Arc::clone(&self.book),
            acknowledged: self.acknowledged.clone(),
        };
        Box::new(Slip { loans, number, loan })
    }
}

impl<L: Lender> Book<L> {
    /// Waits until the window has room, and tells how much.
    pub(super) async fn room(&self) -> usize {
        loop {
            let room = self.window.saturating_sub(self.open().len());
            if room > 0 {
                return room;
            }
            self.freed.notified().await;
        }
    }

    /// The keeper. It still tries the acknowledgements of an abandoned session, which save duplicates.
    pub(super) async fn keep(&self, mut acknowledged: mpsc::UnboundedReceiver<u64>, fail: impl Fn(Error)) {
        let period = self.lender.lease() / 3;
        let mut due = std::pin::pin!(sleep_until(Instant::now() + period));
        loop {
            let result = tokio::select! {
                biased;
                () = &mut due => {
                    let extended = self.extend().await;
                    due.as_mut().reset(Instant::now() + period);
                    extended
                }
                first = acknowledged.recv() => match first {
                    Some(first) => self.acknowledge(first, &mut acknowledged).await,
                    None => return,
                },
            };
            result.unwrap_or_else(&fail);
        }
    }

    async fn extend(&self) -> Result<(), Error> {
        let _extending = self.extending.write().await;
        let loans = self.all();
        if loans.is_empty() || self.abandoned.is_cancelled() {
            return Ok(());
        }
        patiently("keep messages alive", self.lender.extend(&loans)).await
    }

    async fn acknowledge(&self, first: u64, more: &mut mpsc::UnboundedReceiver<u64>) -> Result<(), Error> {
        let (mut numbers, enough) = (vec![first], self.open().len().min(self.window / 4));
        let gather = async { while numbers.len() < enough && more.recv_many(&mut numbers, enough).await > 0 {} };
        timeout(LINGER, gather).await.ok();
        numbers.extend(std::iter::from_fn(|| more.try_recv().ok()));
        let loans: Vec<_> = {
            let open = self.open();
            numbers.iter().filter_map(|number| open.get(number).cloned()).collect()
        };
        let result = patiently("acknowledge messages", self.lender.acknowledge(&loans)).await;
        if result.is_err() {
            for _ in &loans {
                self.terms.status.lose_acknowledgement();
            }
        }
        self.close(&numbers);
        result
    }

    /// Returns what is left, in the order of its arrival, so that nobody has to wait for the leases to run out.
    pub(super) async fn give_back(&self) -> Result<(), Error> {
        self.lender.give_back(&self.all(), Duration::ZERO).await.map(drop)
    }

    fn close(&self, numbers: &[u64]) {
        let mut open = self.open();
        for number in numbers {
            open.remove(number);
        }
        self.freed.notify_one();
    }

    fn all(&self) -> Vec<Arc<L::Loan>> {
        self.open().values().cloned().collect()
    }

    fn open(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<L::Loan>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Slip<L: Lender> {
    loans: Loans<L>,
    number: u64,
    loan: Arc<L::Loan>,
}

impl<L: Lender> Receipt for Slip<L> {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async { self.loans.acknowledged.send(self.number).is_ok() })
    }

    /// Never with an order, not even for a version that is too early: the session would lose track of what is pending.
    fn postpone<'a>(&'a self, _: &'a Received, _: u32, after: Duration) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async move {
            let book = &self.loans.book;
            if book.terms.is_ordered || !book.lender.can_postpone(&self.loan, after) {
                return Ok(false);
            }
            let _not_extending = book.extending.read().await;
            let giving = book.lender.give_back(std::slice::from_ref(&self.loan), after);
            let is_back = patiently("postpone a message", giving).await?;
            if is_back {
                book.close(&[self.number]);
            }
            Ok(is_back)
        })
    }

    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        let forwarding = self.loans.book.lender.forward(&self.loan, letter);
        Box::pin(patiently("forward a dead letter", forwarding))
    }
}

pub(super) async fn patiently<T>(action: &str, request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let answer = timeout(PATIENCE, Box::pin(request)).await;
    answer.map_err(Error::cannot(action))?
}
