//! One task receives while the window has room, and another keeps the loans. A request that fails ends the session.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};
use tokio_util::sync::DropGuard;

use super::loans::{Book, Lender, Loans, patiently};
use crate::broker::{Incoming, Session, Terms};
use crate::error::Error;

/// Asks a broker for messages.
pub(crate) trait Source: Send + 'static {
    type Lender: Lender;

    /// Up to `room` messages, or none after a few seconds. A closing session waits for this: the broker would lend
    /// messages to a request that nobody listens to any more.
    fn fetch(
        &mut self,
        room: usize,
        loans: &Loans<Self::Lender>,
    ) -> impl Future<Output = Result<Vec<Incoming>, Error>> + Send;

    /// Whether the broker may still answer an earlier request. Then `fetch` makes no new one.
    fn is_asking(&self) -> bool {
        false
    }
}

/// How many messages may be on loan, unless the user has chosen that.
pub(crate) fn window(chosen: Option<u16>, terms: &Terms) -> usize {
    let fitting = terms.capacity.saturating_mul(8).min(2000);
    chosen.map_or(fitting, usize::from).max(1)
}

pub(crate) fn open<S: Source>(source: S, lender: S::Lender, window: usize, terms: Terms) -> Box<dyn Session> {
    let ((loans, acknowledged), (sender, incoming)) = (Loans::new(lender, window, terms), mpsc::unbounded_channel());
    let book = Arc::clone(&loans.book);
    let outlet = || Outlet {
        book: Arc::clone(&book),
        sender: sender.clone(),
    };
    let (of_keeper, of_fetcher) = (outlet(), outlet());
    let keeper = tokio::spawn(async move { of_keeper.book.keep(acknowledged, |error| of_keeper.fail(error)).await });
    let mut fetcher = JoinSet::new();
    fetcher.spawn(async move {
        let ended = fetch(source, &loans, &of_fetcher).await;
        ended.unwrap_or_else(|error| of_fetcher.fail(error));
    });
    Box::new(Subscription {
        abandon: book.abandoned.clone().drop_guard(),
        book,
        incoming,
        fetcher,
        keeper,
    })
}

async fn fetch<S: Source>(mut source: S, loans: &Loans<S::Lender>, outlet: &Outlet<S::Lender>) -> Result<(), Error> {
    let (book, released) = (&loans.book, &loans.terms().released);
    loop {
        let room = if source.is_asking() {
            0
        } else {
            match released.run_until_cancelled(book.room()).await {
                Some(room) if !released.is_cancelled() => room,
                _ => return Ok(()),
            }
        };
        for incoming in patiently("receive messages", source.fetch(room, loans)).await? {
            outlet.sender.send(Ok(incoming)).ok();
        }
    }
}

/// The tasks' way to the loop.
struct Outlet<L: Lender> {
    book: Arc<Book<L>>,
    sender: mpsc::UnboundedSender<Result<Incoming, Error>>,
}

impl<L: Lender> Outlet<L> {
    fn fail(&self, error: Error) {
        self.book.abandoned.cancel();
        if let Err(mpsc::error::SendError(Err(error))) = self.sender.send(Err(error)) {
            self.book.terms.status.report(&error);
        }
    }
}

struct Subscription<L: Lender> {
    book: Arc<Book<L>>,
    /// The window bounds it.
    incoming: mpsc::UnboundedReceiver<Result<Incoming, Error>>,
    /// The set ends its task when it is dropped.
    fetcher: JoinSet<()>,
    keeper: JoinHandle<()>,
    abandon: DropGuard,
}

impl<L: Lender> Session for Subscription<L> {
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            tokio::select! {
                biased;
                Some(next) = self.incoming.recv() => return next,
                _ = self.fetcher.join_next() => {}
                _ = &mut self.keeper => {}
            }
            // A task that has ended without leaving an error has panicked.
            let left = std::iter::from_fn(|| self.incoming.try_recv().ok()).find_map(Result::err);
            Err(left.unwrap_or_else(|| Error::cannot("receive messages")("the client has stopped")))
        })
    }

    /// The messages go back last, or the session's own request would get them again.
    fn close(mut self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            self.incoming.close();
            while let Some(unread) = self.incoming.recv().await {
                if let Err(error) = unread {
                    self.book.terms.status.report(&error);
                }
            }
            self.fetcher.join_next().await;
            (&mut self.keeper).await.ok();
            let given = self.book.give_back().await;
            drop(self.abandon);
            given
        })
    }
}
