//! Lets an idle subscription wait for rows through the poll that all idle loops share.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::features::background::poll::{self, Question, exists};
use crate::features::inbox::row::VERSION;
use crate::features::inbox::subscription::Subscription;

impl<DB: Backend> Subscription<DB> {
    /// Whether the subscription has nothing to do but search, so that it may [rest](Self::rest).
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.held.is_empty() && self.by_type.is_none() && self.sleepers.is_idle() && self.search.is_idle()
    }

    /// Waits until one of these handlers may have a row that is due, which is checked at this interval, or a row that
    /// has no due time. It only adds to the poll that all idle loops share.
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
        if handlers != [""] {
            let any = exists(&format!("{queue} AND handler > ''"));
            self.expects_no_copies = !self.expects_no_copies;
            if self.expects_no_copies {
                return poll::until(&self.queue.pool, &[Question::new(every, any)]).await;
            }
            questions.push(Question::new(self.lease, format!("NOT {any}")));
        }

        let handlers = one_of("handler", handlers.iter().map(|handler| sql.literal(handler)));
        let rows = format!("{queue} AND {handlers}");
        let due = format!("{rows} AND due_at <= {} AND version = {VERSION}", sql.soon);
        questions.push(Question::new(every, exists(&due)));
        let asleep = exists(&format!("{rows} AND due_at IS NULL"));
        questions.push(Question::new(self.sleepers.pause(self.lease), asleep));
        poll::until(&self.queue.pool, &questions).await;
    }
}
