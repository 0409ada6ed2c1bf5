//! Stops a running service when its database turns out to belong to another namespace, as after a restore of production's data
//! under staging. Such a restore breaks the leases of the relay and the replayer, so they check each time they have taken one.
//! An inbox has no lease that would break, so it looks for its own namespace's record along with each message that it leases.

use std::sync::Arc;

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::features::background::lease::LeaseCheck;
use crate::features::background::owner_watch::OwnerWatch;
use crate::features::declarations::facts::Facts;
use crate::features::declarations::program::Program;
use crate::features::declarations::refusal::{DeclareError, Refusal};
use crate::features::declarations::rules::owners;
use crate::features::declarations::table::Snapshot;
use crate::protocol::connection::ConnectionGuard;
use crate::util::finding::{Report, Severity};

impl Program {
    /// Makes the pool's inboxes run `check` when there is reason to. The program must have been recorded.
    #[must_use]
    pub fn watch_owner<DB: Backend>(&self, pool: &Pool<DB>, check: LeaseCheck) -> Option<Arc<OwnerWatch>> {
        let sql = DB::SYNTAX;
        let is_recorded = format!(
            "(SELECT count(*) FROM idem_declarations WHERE consumer = {} AND replace(record, {}, '') <> record)",
            sql.literal(self.owned().first()?),
            sql.literal(&format!(
                "\"namespace\":{}",
                serde_json::Value::from(self.namespace.as_str())
            ))
        );
        Some(OwnerWatch { is_recorded, check }.start(pool))
    }

    /// Returns a check that fails where a start would be refused for another namespace's sake. It then calls `refuse` with the
    /// error of that start.
    pub fn owner_check<DB: Backend>(
        self,
        pool: Pool<DB>,
        refuse: impl Fn(DeclareError) + Send + Sync + 'static,
    ) -> LeaseCheck {
        let shared = Arc::new((self, pool, refuse));
        LeaseCheck::new(move || {
            let shared = Arc::clone(&shared);
            Box::pin(async move {
                let (program, pool, refuse) = &*shared;
                let Some(report) = program.other_owners(pool).await? else {
                    return Ok(());
                };
                refuse(DeclareError::Refused(Refusal {
                    report: report.clone(),
                    changes: Vec::new(),
                }));
                Err(Error::Unfit {
                    report,
                    source: Cause::unfit(),
                })
            })
        })
    }

    async fn other_owners<DB: Backend>(&self, pool: &Pool<DB>) -> Result<Option<Report>, Error> {
        let stored = Snapshot::read(&mut ConnectionGuard::acquire(pool).await?).await?;
        let mut findings = Vec::new();
        owners::claim(self, &mut stored.unwrap_or_default(), &Facts::default(), &mut findings);
        findings.retain(|finding| finding.severity == Severity::Error);
        Ok((!findings.is_empty()).then(|| Report::new(findings)))
    }
}
