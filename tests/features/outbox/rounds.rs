//! Follows a relay's rounds through its event `relay has read`.

use std::sync::Once;
use std::time::Duration;

use tokio::sync::watch;
use tracing_subscriber::layer::{Context, SubscriberExt as _};
use tracing_subscriber::{Layer, filter};

tokio::task_local! {
    static ROUNDS: watch::Sender<usize>;
}

/// The least time between two of a relay's looks for the position below which nothing can still commit.
const LOOKS_EVERY: Duration = Duration::from_millis(100);

/// How many rounds one relay has ended.
#[derive(Clone)]
pub(crate) struct Rounds(watch::Receiver<usize>);

impl Rounds {
    /// Counts the rounds of the relay that this future runs.
    pub(crate) fn of<F: Future>(relay: F) -> (Self, impl Future<Output = F::Output>) {
        static INSTALL: Once = Once::new();
        INSTALL.call_once(|| {
            let is_round =
                filter::filter_fn(|event| event.target() == "idem" && event.fields().field("cursor").is_some());
            let subscriber = tracing_subscriber::registry().with(is_round).with(Counter);
            tracing::subscriber::set_global_default(subscriber).unwrap();
        });
        let (count, counted) = watch::channel(0);
        (Self(counted), ROUNDS.scope(count, relay))
    }

    /// Waits until the relay has moved its cursors as far as it can. That takes two looks: one notes the open
    /// transactions, and the next sees them end.
    pub(crate) async fn let_cursors_advance(&self) {
        let mut rounds = self.0.clone();
        for _ in 0..2 {
            // The round that is under way may have looked before this call.
            Self::next(&mut rounds).await;
            tokio::time::sleep(LOOKS_EVERY).await;
            Self::next(&mut rounds).await;
        }
        Self::next(&mut rounds).await;
    }

    async fn next(rounds: &mut watch::Receiver<usize>) {
        rounds.mark_unchanged();
        let round = tokio::time::timeout(Duration::from_mins(2), rounds.changed());
        round.await.expect("the relay's next round").expect("a running relay");
    }
}

struct Counter;

impl<S: tracing::Subscriber> Layer<S> for Counter {
    fn on_event(&self, _: &tracing::Event<'_>, _: Context<'_, S>) {
        // A relay that only flushes is not followed.
        ROUNDS.try_with(|rounds| rounds.send_modify(|count| *count += 1)).ok();
    }
}
