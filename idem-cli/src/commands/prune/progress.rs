//! Shows the progress of `idem prune`.

use std::fmt::Write;
use std::io::IsTerminal as _;
use std::time::Duration;

use idem::retention::Pruned;
use idem::{Backend, Pruner};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};

use crate::{terminal, text};

/// A progress bar on stderr, if that is a terminal.
#[derive(Clone)]
pub(super) struct Progress(Option<ProgressBar>);

/// How long counting may delay the pruning. After that, the bar has no total.
const COUNTING: Duration = Duration::from_secs(3);

impl Progress {
    /// Shows a progress bar if stderr is a terminal. It first counts the expired claims, for at most `COUNTING`. If
    /// that fails or takes longer, it shows a spinner without a total.
    pub(super) async fn start<DB: Backend>(pruner: &Pruner<DB>) -> Self {
        if !std::io::stderr().is_terminal() {
            return Self(None);
        }

        let bar = ProgressBar::new_spinner().with_message("counting the claims past their window");
        bar.enable_steady_tick(Duration::from_millis(100));
        // Ignore an error here: the run itself will hit it again, and report it.
        let due = tokio::time::timeout(COUNTING, pruner.preview()).await;
        let total = match due {
            Ok(Ok(due)) => Some(due.iter().map(|due| due.claims).sum()),
            _ => None,
        };

        bar.set_message("");
        if let Some(total) = total {
            bar.set_length(total);
        }

        let template = match total {
            Some(_) => "pruning [{bar:30}] {human_pos}/{claims}  {rate}/s  {eta} left {msg}",
            None => "pruning {spinner} {claims}  {rate}/s {msg}",
        };

        if let Ok(style) = ProgressStyle::with_template(template) {
            // Define the placeholders `{rate}` and `{claims}`. The latter is the total, or without one the count so
            // far.
            let style = style.with_key("rate", |state: &ProgressState, out: &mut dyn Write| {
                write!(out, "{}", text::number(rounded(state.per_sec()))).ok();
            });
            let style = style.with_key("claims", |state: &ProgressState, out: &mut dyn Write| {
                let claims = state.len().unwrap_or_else(|| state.pos());
                write!(out, "{}", text::count(claims, "claim", "claims")).ok();
            });
            bar.set_style(style.progress_chars("=> "));
        }
        Self(Some(bar))
    }

    pub(super) fn show(&self, pruned: &Pruned) {
        if let Some(bar) = &self.0 {
            // Raise the bar's total if it was exceeded, because more rows may have expired since they were counted.
            if bar.length().is_some_and(|length| length < pruned.claims) {
                bar.set_length(pruned.claims);
            }
            bar.set_position(pruned.claims);
        }
    }

    pub(super) fn note(&self, note: &'static str) {
        match &self.0 {
            Some(bar) => bar.set_message(note),
            None => terminal::note(note),
        }
    }

    /// Clears the bar. The totals take its place.
    pub(super) fn finish(&self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a rate that is not negative, and far below the limit"
)]
fn rounded(rate: f64) -> u64 {
    rate.round() as u64
}
