//! Connects to a database, and gives the commands their access to it.

use std::error::Error;
use std::time::Duration;

use idem::Backend;
use idem::operator::{Operator, Shape};
use sqlx::pool::PoolOptions;
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection, PgConnection, Pool};

use crate::args::Kind;
use crate::explain;
use crate::failure::{Code, Failure};
use crate::url::Target;

/// The right that every command on claims needs.
pub(crate) const READ_CLAIMS: &str = "SELECT on processed_messages";

/// The most connections that the pool opens, which it does only on demand. Most commands use one at a time, even
/// `prune`. `idem console` copies this size for its own pool and can use all three, because it lets three pages query
/// at once.
const CONNECTIONS: u32 = 3;

/// A pool for a database that accepted a first connection.
pub(crate) struct Database<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    pub(crate) operator: Operator<DB>,
    pub(crate) target: Target,
}

impl<DB: Backend> Database<DB> {
    /// Connects once without a pool, and then builds the pool. The direct connection's error says what is wrong,
    /// whereas a pool would retry until its timeout and report only that.
    pub(crate) async fn open(
        target: Target,
        limit: Duration,
        connecting: impl Future<Output = FirstConnection<DB::Connection>>,
    ) -> Result<Self, Failure> {
        let connected = tokio::time::timeout(limit, connecting)
            .await
            .map_err(|_| timed_out(&target, limit))?;
        let (first, options) = connected.map_err(|error| explain::connect_error(&error, &target))?;
        first.close().await.ok();

        // Skip the test before each use, because the connections only live as long as one short command.
        let pool = PoolOptions::new()
            .max_connections(CONNECTIONS)
            .test_before_acquire(false);
        let pool = Operator::limit_waits(pool.acquire_timeout(limit), limit).connect_lazy_with(options);
        let operator = Operator::new(&pool);
        Ok(Self { pool, operator, target })
    }

    /// Returns a function for `map_err` that explains a database error. `rights` names the privileges that the command
    /// needs, for the hint after "permission denied".
    pub(crate) fn explain<E: Into<Box<dyn Error>>>(&self, rights: &'static str) -> impl Fn(E) -> Failure + Copy {
        move |error| explain::statement_error(&*error.into(), &self.target, rights)
    }

    /// Returns a description of the tables of claims. Fails if `processed_messages` is missing or out of date.
    pub(crate) async fn require_claims(&self) -> Result<Shape, Failure> {
        let shape = self.operator.shape().await.map_err(self.explain(READ_CLAIMS))?;
        let migrate = "run `idem migrate`, which changes no rows; `idem schema` prints the SQL";
        if shape.columns.is_empty() {
            let what = format!(
                "there is no table `processed_messages` in {}, or this user may not see it",
                shape.place
            );
            return Err(Failure::new(Code::NoTable, what).remedy(migrate));
        }

        // Every version of idem has created these three columns, so a table without one belongs to something else.
        let lacks = &shape.missing_columns;
        if let Some(column) = lacks
            .iter()
            .find(|column| ["consumer", "message_id", "processed_at"].contains(column))
        {
            let what = format!(
                "the table `processed_messages` in {} was not created by idem: it lacks `{column}`",
                shape.place
            );
            return Err(Failure::new(Code::Failed, what).remedy("`idem doctor` says how to move it out of the way"));
        }

        if !lacks.is_empty() {
            let what = format!(
                "the table `processed_messages` in {} is from an older version and lacks `{}`",
                shape.place,
                lacks.join("`, `")
            );
            return Err(Failure::new(Code::NoTable, what).remedy(migrate));
        }
        Ok(shape)
    }
}

fn timed_out(target: &Target, limit: Duration) -> Failure {
    let name = target.kind.name();
    let place = &target.place;
    let limit = idem::internal::duration::write(limit);
    Failure::no_connection(format!("{name} at {place} did not respond within {limit}")).remedy(match target.kind {
        Kind::Sqlite => "another process has locked the file; to wait longer, set --connect-timeout",
        _ => "check the URL's scheme, host and port, and any firewall between; to wait longer, set --connect-timeout",
    })
}

/// A first connection, with the options that made it.
type FirstConnection<C> = sqlx::Result<(C, <C as Connection>::Options)>;

pub(crate) async fn connect<C: Connection>(options: C::Options) -> FirstConnection<C> {
    Ok((C::connect_with(&options).await?, options))
}

/// Connects, with a limit on waits for locks as a startup parameter. If a pooler refuses the parameter, there is no
/// limit: a SET would stay in the pooler's session and affect other clients.
pub(crate) async fn connect_to_postgres(options: PgConnectOptions, limit: Duration) -> FirstConnection<PgConnection> {
    match connect(options.clone().options([("lock_timeout", limit.as_millis().max(1))])).await {
        Err(sqlx::Error::Database(error)) if error.message().contains("startup parameter") => connect(options).await,
        first => first,
    }
}
