//! Lets an idle subscription wait for rows through the poll that all idle loops share.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::features::background::poll::{self, Question, exists};
use crate::features::inbox::row::VERSION;
use crate::features::inbox::subscription::Subscription;
use crate::features::inbox::timers::HELD;

impl<DB: Backend> Subscription<DB> {
    /// Whether the subscription has nothing to do but search, so that it may [rest](Self::rest).
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let has_no_chores = self.sleepers.is_idle() && self.review.is_idle();
        self.held.is_empty()
            && self.by_type.is_none()
            && self.pending.is_idle()
            && has_no_chores
            && self.search.is_idle()
    }

    /// Waits until one of these handlers may have a row that is due, which is checked at this interval, or a row that
    /// was left without a due time or is held. It only adds to the poll that all idle loops share.
    pub async fn rest(&mut self, handlers: &[&str], every: Duration) {
        let sql = DB::SYNTAX;
        let queue = format!(
            "idem_inbox {} WHERE queue = {}",
            DB::INBOX.due_index,
            sql.literal(self.queue.name())
        );
        let mut questions = Vec::new();

        // Usually no handler has a copy, which takes far fewer bytes to ask. So ask that in every other rest: if there are
        // copies, that rest ends soon, and the next one lasts until one is due or all are gone.
        let reads_messages = handlers == [""];
        if !reads_messages {
            let any = exists(&format!("{queue} AND handler > ''"));
            self.expects_no_copies = !self.expects_no_copies;
            if self.expects_no_copies {
                return poll::until(&self.queue.pool, &[Question::new(every, any)]).await;
            }
            questions.push(Question::new(self.lease, format!("NOT {any}")));
        }

        let handlers = one_of("handler", handlers.iter().map(|handler| sql.literal(handler)));
        let rows = format!("{queue} AND {handlers}");
        let due = format!(
            "{rows} AND due_at > {HELD} AND due_at <= {} AND version <= {VERSION}",
            sql.soon
        );
        questions.push(Question::new(every, exists(&due)));
        questions.push(Question::new(self.lease, exists(&format!("{rows} AND due_at IS NULL"))));
        if reads_messages {
            questions.push(Question::new(
                self.lease,
                exists(&format!("{rows} AND due_at = {HELD}")),
            ));
        }
        poll::until(&self.queue.pool, &questions).await;
    }
}
