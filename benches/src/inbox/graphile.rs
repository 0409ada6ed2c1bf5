//! Gives the crate `graphile_worker` its turns, with its local queue and its batched completion turned on.

use std::time::Duration;

use anyhow::{Result, bail};
use graphile_worker::{IntoTaskHandlerResult, JobSpec, LocalQueueConfig, TaskHandler, WorkerContext, WorkerOptions};
use serde::{Deserialize, Serialize};
use sqlx::PgPool;

use crate::draining::work::{self, Payment, execute};
use crate::draining::{CONNECTIONS, clock};
use crate::statements::CLAIM;

/// How many jobs the worker fetches at once.
const LOCAL_QUEUE: usize = 500;
/// How long it collects finished jobs before it deletes them.
const COMPLETION_DELAY: Duration = Duration::from_millis(5);

#[derive(Clone, Serialize, Deserialize)]
struct Credit(Payment);

impl TaskHandler for Credit {
    const IDENTIFIER: &'static str = "credit";

    async fn run(self, context: WorkerContext) -> impl IntoTaskHandlerResult {
        credit_once(context.pg_pool(), self.0).await
    }
}

/// Like an idempotent handler, the job inserts a claim and does its work in one transaction.
async fn credit_once(pool: &PgPool, payment: Payment) -> sqlx::Result<()> {
    let mut tx = pool.begin().await?;
    let claim = sqlx::query(CLAIM).bind(format!("{:032}", payment.number));
    if claim.execute(&mut *tx).await?.rows_affected() == 1 {
        work::credit(&mut tx, payment).await?;
    }
    tx.commit().await
}

/// Times a worker on a new schema, which has a job for each payment.
pub(super) async fn drain(admin: &PgPool, pool: &PgPool, payments: &[Payment]) -> Result<f64> {
    let schema = format!("graphile_{:016x}", fastrand::u64(..));
    let worker = WorkerOptions::default()
        .pg_pool(pool.clone())
        .schema(schema.as_str())
        .concurrency(CONNECTIONS as usize)
        .local_queue(LocalQueueConfig::default().with_size(LOCAL_QUEUE))
        .complete_job_batch_delay(COMPLETION_DELAY)
        .listen_os_shutdown_signals(false)
        .define_job::<Credit>()
        .init()
        .await?;

    let spec = JobSpec::default();
    let jobs: Vec<_> = payments.iter().map(|&payment| (Credit(payment), &spec)).collect();
    worker.create_utils().add_jobs(&jobs).await?;
    execute(admin, &format!("VACUUM ANALYZE {schema}._private_jobs")).await?;

    let mut running = Box::pin(worker.run());
    let seconds = tokio::select! {
        seconds = clock::until_committed(admin, u32::try_from(payments.len())?) => seconds,
        ended = &mut running => bail!("the worker has ended early: {ended:?}"),
    };
    worker.request_shutdown();
    running.await?;
    execute(admin, &format!("DROP SCHEMA {schema} CASCADE")).await?;
    seconds
}
