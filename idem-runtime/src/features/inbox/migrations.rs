//! Upgrades the inbox's table through numbered migrations. Version 1 is the table as it was first released.
//!
//! A migration has two steps. Its DDL, in each database's `inbox_upgrade.sql`, is atomic. It renames columns that all writes of the
//! previous version name, so that a forgotten process fails instead of damaging rows. The rows are then converted in pages, and each
//! records that in its column `version`. So an upgrade can be interrupted anywhere, and several can run at once.

mod v2;

use crate::backend::Backend;
use crate::backend::inbox_layout::Layout;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::format;
use crate::features::inbox::queue::Queue;
use crate::features::inbox::statements::{numbers, run_by_index};
use crate::features::inbox::upgrade_check::require_current;
use crate::features::reach::{self, require_none};
use crate::features::replicas::{Process, Replicas};
use crate::protocol::connection::ConnectionGuard;
use crate::util::finding::Finding;

/// Is told how many rows have been converted, and how many there are to convert.
type Progress<'a> = &'a mut (dyn FnMut(u64, u64) + Send);

impl<DB: Backend> Queue<DB> {
    /// Upgrades the table of all inboxes, if an earlier release of idem has created it. `idem migrate` does the same, and nothing
    /// else does.
    ///
    /// **This cannot be undone, and the earlier release cannot use the table afterwards.** So first stop every process that uses
    /// the inbox, and take a backup. It is safe to interrupt this and call it again, and to call it in several processes at once.
    ///
    /// It needs the right to alter the table. If your own migrations have run the DDL that `idem schema --upgrade --inbox` prints,
    /// it only converts the rows, for which SELECT and UPDATE are enough.
    ///
    /// ```no_run
    /// # extern crate idem_runtime as idem;
    /// # #[cfg(feature = "sqlite")]
    /// # async fn example(inbox: idem::inbox::Queue<sqlx::Sqlite>) -> Result<(), idem::Error> {
    /// if std::env::args().any(|argument| argument == "--upgrade") {
    ///     inbox.upgrade().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Unfit`] if a service that uses the inbox is still running, and [`Error::Database`].
    pub async fn upgrade(&self) -> Result<(), Error> {
        self.upgrade_with(&mut |_, _| {}).await.map(drop)
    }

    /// Like [`upgrade`](Self::upgrade). Returns how many rows it has converted, or `None` if there was nothing to do.
    ///
    /// # Errors
    ///
    /// Those of `upgrade`.
    #[doc(hidden)]
    pub async fn upgrade_with(&self, progress: Progress<'_>) -> Result<Option<u64>, Error> {
        let layout = self.layout().await?;
        if matches!(layout, Layout::Current | Layout::BothColumns) {
            return require_current(layout).map(|()| None);
        }
        format::check(&self.pool, Step::Inbox).await?;
        reach::check_pool(&self.pool, &["idem_inbox"], Step::Inbox).await?;
        if layout == Layout::OldColumns {
            self.refuse_beside_live_process().await?;
            self.alter_table().await?;
        }

        let count = "SELECT count(*) FROM idem_inbox WHERE list = ''";
        let total = numbers(&run_by_index(&self.pool, &[count]).await?.rows)?.pop();
        let total = total.unwrap_or_default().unsigned_abs();
        let mut converted = 0;
        let mut last_id = 0;
        loop {
            let ids = v2::convert_page(&self.pool, last_id).await?;
            let Some(&last) = ids.last() else {
                return Ok(Some(converted));
            };
            last_id = last;
            converted += ids.len() as u64;
            progress(converted, total);
        }
    }

    async fn refuse_beside_live_process(&self) -> Result<(), Error> {
        let replicas = Replicas::read_if_possible(&self.pool).await?.unwrap_or_default();
        let Some(process) = replicas.live().find(|process| uses_inbox(process)) else {
            return Ok(());
        };
        let what = format!(
            "the table `idem_inbox` has to be upgraded, but process {} of `{}` on `{}` is still using it",
            process.report.pid, process.service, process.report.host
        );
        let remedy = "stop every process that uses the inbox, and try again. One that was killed counts as running for 15 seconds";
        require_none(vec![Finding::error("inbox", what, remedy)])
    }

    async fn alter_table(&self) -> Result<(), Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let altered = guard.run(|conn| DB::alter_table(conn, DB::INBOX.upgrade)).await;
        drop(guard);
        match altered {
            // The statement also fails if another process has just run it.
            Err(error) if self.layout().await? == Layout::OldColumns => Err(Error::at_inbox(error)),
            _ => Ok(()),
        }
    }
}

fn uses_inbox(process: &Process) -> bool {
    let report = &process.report;
    process.consumers.iter().any(|consumer| consumer.has_inbox)
        || !report.inboxes_for_workers.is_empty()
        || !report.webhooks.is_empty()
}
