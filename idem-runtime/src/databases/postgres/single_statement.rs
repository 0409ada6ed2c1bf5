//! `Delivery::execute`: a claim and its effect as one statement, without BEGIN and COMMIT. See
//! <https://www.postgresql.org/docs/current/queries-with.html#QUERIES-WITH-MODIFYING>

use sqlx::postgres::PgArguments;
use sqlx::query::Query;
use sqlx::{Arguments as _, AssertSqlSafe, Connection as _, Execute as _, Executor as _, Row as _, SqlSafeStr as _};
use sqlx::{PgConnection, Postgres, SqlStr};

use crate::backend::transactions::next_nonce;
use crate::databases::postgres::query::{check, desynced};
use crate::delivery::builder::Delivery;
use crate::delivery::claim::{ClaimResult, start_with};
use crate::delivery::outcome::Outcome;
use crate::error::Error;
use crate::error::body::BodyError;
use crate::error::step::Step;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::decide::{Decision, Earlier};
use crate::protocol::driver::{Begin, Driver, SourceAnswer};
use crate::protocol::failpoints;
use crate::protocol::placeholders;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::Source;
use crate::protocol::steps::Body;
use crate::protocol::trace::Trace;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::nesting;

/// The placeholder in the user's statement for the condition that the claim is fresh.
const FRESH: &str = "{fresh}";

impl Delivery<'_> {
    /// Claims the message and applies an effect that is a single statement, in one round trip to PostgreSQL. Returns
    /// how many rows the effect changed.
    ///
    /// The effect is an INSERT, UPDATE or DELETE without RETURNING. Its WHERE clause contains `{fresh}`, which is true
    /// only for the delivery that claims the message. Use this instead of the attribute if round trips limit your rate.
    ///
    /// ```no_run
    /// # extern crate idem_runtime as idem;
    /// # async fn example(pool: &sqlx::PgPool, id: &str, account: i64, amount: i64) -> sqlx::Result<()> {
    /// let credit = sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE id = $2 AND {fresh}")
    ///     .bind(amount)
    ///     .bind(account);
    /// let outcome = idem::Delivery::of("billing", id).execute(pool, credit).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A misplaced `{fresh}` cannot apply a message twice: if a duplicate writes anything, even through a trigger or a
    /// function, the server rolls the statement back. After that or any other failure, and if the message is in flight,
    /// the delivery runs again as an ordinary transaction, which decides its outcome or error.
    ///
    /// The delivery is an ordinary transaction from the start with any argument besides [`in_flight`](Self::in_flight),
    /// with [`Unprepared`](crate::Unprepared), without sqlx's statement cache, and inside your own transaction.
    ///
    /// # Limits
    ///
    /// - An effect that changes no rows is committed like any other: the outcome is `Processed(0)`.
    /// - PostgreSQL locks a statement's tables before it runs. So only the session's `lock_timeout` bounds a wait for a
    ///   lock on the whole table of claims, such as a migration's.
    /// - Triggers `FOR EACH STATEMENT` fire for duplicates too. They cannot write then, except to temporary tables, but
    ///   they can NOTIFY.
    /// - In metrics, the whole statement counts as the claim.
    ///
    /// # Errors
    ///
    /// Those of [`once`](Self::once) with a closure that runs the effect; [`Error::find`] finds the library's.
    /// [`Error::Combination`] unless `{fresh}` occurs exactly once, and [`Error::Database`] if PostgreSQL does not
    /// accept the effect as part of another statement.
    pub async fn execute<'c>(
        self,
        source: impl Source<'c, Database = Postgres>,
        effect: Query<'_, Postgres, PgArguments>,
    ) -> Result<Outcome<u64>, sqlx::Error> {
        let message = self.request()?;
        let request = Request::Message(message);
        let effect = Effect::new(effect).inspect_err(|error| Trace::refused(message.consumer, error))?;

        let mut trace = Trace::start(request);
        let mut driver = Driver::new();

        // The source's in-memory cache may already know the message, so that no connection is needed.
        let taken = driver.look_up(source, request, Begin::Separate);
        if let SourceAnswer::Known(decision) = taken {
            let decision = placeholders::check(request, Ok(decision)).inspect_err(|error| trace.failed(error))?;
            return Ok(Outcome::from_decision(&decision, None, trace)?);
        }

        // Connect, and try the claim and the effect as one statement.
        let tried = trace.within(async {
            driver.connect(taken).await?;
            let guard = driver.slot.guard().await?;
            Ok((effect.try_with_claim(guard, message).await?, guard.persistent))
        });
        match tried.await {
            Ok((StatementResult::Applied(rows), _)) => {
                // Let the source's cache remember the message.
                if let Some(on_commit) = driver.on_commit.take() {
                    on_commit();
                }
                trace.processed();
                Ok(Outcome::Processed(rows))
            }
            Ok((StatementResult::Duplicate, _)) => {
                let decision = Decision::Duplicate(Earlier::default());
                let decision = placeholders::check(request, Ok(decision)).inspect_err(|error| trace.failed(error))?;
                Ok(Outcome::from_decision(&decision, None, trace)?)
            }
            // The statement could not be used, or has changed nothing. Run an ordinary transaction instead.
            Ok((StatementResult::Nothing, persistent)) => {
                let started = Box::pin(start_with(&mut driver, SourceAnswer::Nothing, request, trace)).await?;
                Box::pin(effect.after_claim(started, persistent)).await
            }
            Err(error) => {
                trace.failed(&error);
                Err(error.into())
            }
        }
    }
}

/// The user's statement, with its arguments.
struct Effect {
    sql: SqlStr,
    arguments: PgArguments,
    persistent: bool,
}

impl Effect {
    fn new(mut query: Query<'_, Postgres, PgArguments>) -> Result<Self, Error> {
        let arguments = query.take_arguments().map_err(sqlx::Error::Encode);
        let effect = Self {
            arguments: arguments.map_err(Error::database(Step::Execute))?.unwrap_or_default(),
            persistent: sqlx::Execute::persistent(&query),
            sql: query.sql(),
        };
        if effect.sql.as_str().matches(FRESH).count() != 1 {
            return Err(Error::Combination(
                "`execute` needs a statement that contains `{fresh}` exactly once, or it would also run for duplicates; \
                 write `UPDATE … WHERE … AND {fresh}`, or `INSERT … SELECT … WHERE {fresh}`",
            ));
        }
        Ok(effect)
    }

    fn with_condition(&self, condition: &str) -> String {
        self.sql
            .as_str()
            .trim_end()
            .trim_end_matches(';')
            .replace(FRESH, condition)
    }

    /// Whether the statement may have a parameter without a bound value. That parameter would wrongly get one of the
    /// three values that are appended for the claim.
    fn lacks_values(&self) -> bool {
        (1..=3).any(|offset| {
            self.sql
                .as_str()
                .contains(&format!("${}", self.arguments.len() + offset))
        })
    }

    /// Runs the claim and the effect as one statement. Returns [`StatementResult::Nothing`] if the delivery must run as an
    /// ordinary transaction instead.
    async fn try_with_claim(
        &self,
        guard: &mut ConnectionGuard<'_, Postgres>,
        message: &MessageRequest<'_>,
    ) -> Result<StatementResult, Error> {
        // The statement commits by itself, so it cannot be part of a transaction or of a dead letter's replay. It also
        // has to be kept prepared, and to have a value for each of the effect's parameters.
        let is_alone = !guard.joins && guard.letter().is_none() && nesting::depth::<Postgres>(guard.connection()) == 0;
        // The test kit needs an ordinary transaction, because it injects its faults between the transaction's steps.
        let fits = is_alone && guard.persistent && self.persistent && !failpoints::is_watched() && !self.lacks_values();
        if !fits {
            return Ok(StatementResult::Nothing);
        }

        // It supports no option besides the key, such as a fingerprint or a version.
        let Some(key) = plain_key(message) else {
            return Ok(StatementResult::Nothing);
        };
        let effect = self.with_condition(IS_FRESH);
        let arguments = self.arguments.clone();
        // Nest the result: the guard closes the connection only after the outer `Err`, so errors that leave the
        // connection usable go in the inner one.
        let done = guard.run(|conn| async move {
            match run(conn, message.consumer, key, &effect, arguments).await {
                // The statement may have committed before the connection was lost.
                Err(error) if codes::classify(&error) == ErrorClass::Disconnected => Err(Error::CommitUnknown(error)),
                Err(error) if is_refused(&error) => {
                    let text = format!("`execute` needs a single INSERT, UPDATE or DELETE without RETURNING: {error}");
                    Ok(Err(Error::database(Step::Execute)(sqlx::Error::InvalidArgument(text))))
                }
                // Any other error has rolled the statement back, so leave the outcome to an ordinary transaction.
                done => Ok(Ok(done.unwrap_or(StatementResult::Nothing))),
            }
        });
        done.await?
    }

    /// Runs the effect as the body of an ordinary delivery, whose claim has ended with `started`, and commits it.
    async fn after_claim(
        self,
        started: ClaimResult<'_, Postgres>,
        persistent: bool,
    ) -> Result<Outcome<u64>, sqlx::Error> {
        let mut claim = match started {
            ClaimResult::Fresh(claim, _) => claim,
            ClaimResult::Ended(decision, trace) => return Ok(Outcome::from_decision(&decision, None, trace)?),
        };

        // The claim is known to be new, so replace the placeholder `{fresh}` in the user's statement, which stands for
        // that condition, with `true`.
        let query = sqlx::query_with(AssertSqlSafe(self.with_condition("(true)")), self.arguments);
        let query = query.persistent(persistent && self.persistent);
        match claim.trace.share().within(query.execute(&mut *claim)).await {
            Ok(done) => {
                claim.commit().await?;
                Ok(Outcome::Processed(done.rows_affected()))
            }
            Err(error) => {
                claim.end(Body::Failed(BodyError::from_error(&error))).await?;
                Err(error)
            }
        }
    }
}

/// Returns the request's key, or `None` if the request has any option that a single statement cannot handle.
fn plain_key<'m>(message: &'m MessageRequest<'_>) -> Option<&'m str> {
    match message {
        MessageRequest {
            consumer: _,
            key: Some(key),
            business_key: None,
            fingerprint: None,
            comparison: None,
            version: None,
            day: None,
            from_plain: false,
            replays: false,
            has_letters: false,
            in_flight: _,
            isolation: None,
        } => Some(key.as_str()),
        _ => None,
    }
}

/// Whether PostgreSQL rejected the effect as part of another statement (`syntax_error` or `feature_not_supported`).
/// This is reported instead of falling back to a transaction, where every delivery would fail once before it succeeds.
fn is_refused(error: &sqlx::Error) -> bool {
    let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
    matches!(code.as_deref(), Some("42601" | "0A000")) && codes::classify(error) == ErrorClass::Permanent
}

/// The condition under which the effect may change rows.
const IS_FRESH: &str = "(SELECT is_fresh FROM idem_gate)";

/// What the statement has done.
enum StatementResult {
    /// The claim is committed, and the effect has changed this many rows.
    Applied(u64),
    Duplicate,
    /// Nothing was claimed, because the session is unsuitable.
    Nothing,
}

/// A condition that is true if the statement began its own transaction, and so commits when it ends. sqlx may not know
/// of an open transaction, for example after a cancelled `begin()`. The portal's creation time equals the transaction's
/// start only if the same protocol message created both: <https://www.postgresql.org/docs/current/view-pg-cursors.html>
const COMMITS: &str = "EXISTS (SELECT FROM pg_cursor() WHERE name = '' AND creation_time = now())";

/// Runs the effect, which is an INSERT, UPDATE or DELETE with [`IS_FRESH`] among its conditions.
///
/// The claim waits only 20 ms for a lock. A message in flight is left to an ordinary transaction, which can limit the
/// whole wait.
///
/// A duplicate has two safeguards besides the condition. If the effect changes a row anyway, the statement divides by
/// zero. And the transaction becomes read-only, which stops the writes of functions and of statement-level triggers.
/// Subqueries and CASE fix the order of these steps.
async fn run(
    conn: &mut PgConnection,
    consumer: &str,
    key: &str,
    effect: &str,
    arguments: PgArguments,
) -> Result<StatementResult, sqlx::Error> {
    if !names_statements(conn).await? {
        return Ok(StatementResult::Nothing);
    }

    // The claim's three parameters follow the effect's own.
    let nonce_at = arguments.len() + 1;
    let consumer_at = arguments.len() + 2;
    let key_at = arguments.len() + 3;
    let sql = format!(
        "WITH idem_session AS MATERIALIZED (\
           SELECT current_setting('lock_timeout') AS wait, \
             {COMMITS} AND getdatabaseencoding() IN ('UTF8', 'SQL_ASCII') AND pg_client_encoding() = 'UTF8' AS is_fit), \
         idem_claim AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at) \
           SELECT ${consumer_at}, ${key_at}, clock_timestamp() FROM idem_session \
           WHERE CASE WHEN is_fit THEN set_config('lock_timeout', '20ms', true) IS NOT NULL END \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1), \
         idem_gate AS MATERIALIZED (\
           SELECT is_fit, CASE WHEN EXISTS (SELECT FROM idem_claim) THEN set_config('lock_timeout', wait, true) IS NOT NULL \
             ELSE set_config('transaction_read_only', 'on', true) IS NULL END AS is_fresh FROM idem_session), \
         idem_effect AS ({effect}\nRETURNING 1) \
         SELECT ${nonce_at}, is_fit, is_fresh, \
           (SELECT count(*) / (is_fresh OR count(*) = 0)::int FROM idem_effect) FROM idem_gate"
    );
    let nonce = next_nonce();
    let query = sqlx::query_with(AssertSqlSafe(sql), arguments);
    // Use `fetch_all`, which reads the result to its end. The server sends the row before it commits, and the commit
    // may still fail.
    let rows = query.bind(nonce).bind(consumer).bind(key).fetch_all(&mut *conn).await?;
    let [row] = rows.as_slice() else {
        return Err(desynced());
    };
    check(row, nonce)?;

    let is_fit: bool = row.try_get(1)?;
    let is_fresh: bool = row.try_get(2)?;
    if !is_fit {
        // Nothing was claimed, because the session has the wrong encoding or already had a transaction open, which an
        // earlier user leaked. The statement has made such a transaction read-only, so end it.
        conn.execute("ROLLBACK").await?;
        return Ok(StatementResult::Nothing);
    }
    if !is_fresh {
        return Ok(StatementResult::Duplicate);
    }
    Ok(StatementResult::Applied(row.try_get::<i64, _>(3)?.unsigned_abs()))
}

/// Whether sqlx names its prepared statements.
///
/// Without its cache, sqlx parses into the unnamed statement, and runs that in a second round trip. Outside a
/// transaction, a pooler may let another client replace it in between, whose effect would be committed with this claim.
async fn names_statements(conn: &mut PgConnection) -> Result<bool, sqlx::Error> {
    if conn.cached_statements_size() == 0 {
        conn.prepare("SELECT".into_sql_str()).await?;
    }
    Ok(conn.cached_statements_size() > 0)
}
