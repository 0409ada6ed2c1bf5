//! P5, P6: a delivery in the caller's transaction that is dropped, or panics, after sqlx's nested `begin()` was cancelled.

use std::future::pending;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use idem_tests::poll_times;
use sqlx::Connection;

use super::nested_begin::Step::{self, Cancels, CancelsAndCommits, RollsBack, Writes};
use super::nested_begin::take_steps;
use super::*;

/// What the body is doing when the delivery ends.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Moment {
    Waits,
    Panics,
    RunsStatement,
    Begins,
}

/// Who begins and commits the transaction that the delivery joins.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Owner {
    Sqlx,
    SqlxWithIdemCommit,
    Idem,
    Handler,
}

const OWNERS: [Owner; 4] = [Owner::Sqlx, Owner::SqlxWithIdemCommit, Owner::Idem, Owner::Handler];

#[derive(Debug, Clone, Copy)]
struct Case {
    steps: &'static [Step],
    moment: Moment,
    owner: Owner,
}

impl Case {
    fn message(self) -> String {
        format!("{:?} {:?} {:?}", self.steps, self.moment, self.owner)
    }

    /// Runs the delivery up to its moment, and drops it.
    async fn cut_off<'c>(self, source: impl idem::Source<'c, Database = Db>) {
        let message = self.message();
        let (ready, is_ready) = tokio::sync::oneshot::channel();
        let delivery = db::once(source, "billing", &message, async |conn: &mut Conn| {
            take_steps(conn, &message, self.steps).await?;
            let mut unfinished = match self.moment {
                Moment::Waits => pending().boxed(),
                Moment::Panics => panic!("the body panics"),
                Moment::RunsStatement => run(conn, "SELECT 1").map(drop).boxed(),
                Moment::Begins => conn.begin().map(drop).boxed(),
            };
            poll_times(1, &mut unfinished).await;
            ready.send(()).unwrap();
            pending::<Result<(), Fail>>().await
        });
        tokio::select! {
            result = AssertUnwindSafe(delivery).catch_unwind() => assert!(result.is_err(), "{message}: {result:?}"),
            Ok(()) = is_ready => {}
        }
    }

    /// Writes in the owner's transaction, drops the delivery there, and commits.
    async fn in_outer(self, test: &Test) -> Result<(), Fail> {
        let name = format!("{} outer", self.message());
        match self.owner {
            Owner::Sqlx | Owner::SqlxWithIdemCommit => {
                let mut outer = test.pool.begin().await?;
                effect(&mut outer, &name).await?;
                self.cut_off(&mut outer).await;
                if self.owner == Owner::Sqlx {
                    outer.commit().await?;
                } else {
                    idem::commit(outer).await?;
                }
            }
            Owner::Idem => {
                let mut outer = idem::begin(&test.pool).await?;
                effect(&mut outer, &name).await?;
                self.cut_off(&mut outer).await;
                outer.commit().await?;
            }
            Owner::Handler => {
                let _ = enclosing(&test.pool, &name, self).await?;
            }
        }
        Ok(())
    }

    /// Asserts that the owner's commit tells the truth, and that a redelivery takes effect once. Returns whether the
    /// owner committed.
    async fn assert_nothing_stays(self, test: &Test) -> bool {
        let message = self.message();
        let result = Box::pin(self.in_outer(test)).await;
        test.assert_pool_is_clean(&message).await;
        let of_outer = test.effects_of(&format!("{message} outer")).await;
        assert_eq!(of_outer, i64::from(result.is_ok()), "{message}: {result:?}");

        let again = on_connection(&test.pool, &message, Body::Succeeds).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
        result.is_ok()
    }
}

#[idempotent(key = "name", consumer = "billing", allow_shared_consumer)]
async fn enclosing(outer: &mut Transaction<'_, Db>, name: &str, case: Case) -> Result<(), Fail> {
    effect(outer, name).await?;
    case.cut_off(outer).await;
    Ok(())
}

/// On PostgreSQL, sqlx 0.9.0 loses two levels, and so ends the outer transaction, which nothing can prevent.
#[db::only_on(newest_sqlx, mysql, sqlite)]
#[tokio::test]
async fn p5_a_joined_delivery_that_is_dropped_after_a_cancelled_begin_leaves_nothing_behind() {
    let test = Test::slow(1).await;
    let all_steps: [&[Step]; 3] = [
        &[Cancels, Writes],
        &[CancelsAndCommits],
        &[CancelsAndCommits, RollsBack],
    ];
    for steps in all_steps {
        for moment in [Moment::Waits, Moment::Panics, Moment::RunsStatement] {
            for owner in OWNERS {
                // On MySQL, a drop cannot close the connection of sqlx's own transaction while a statement runs.
                let is_of_sqlx = matches!(owner, Owner::Sqlx | Owner::SqlxWithIdemCommit);
                if db::CANCELLED_IS_UNUSABLE && is_of_sqlx && moment == Moment::RunsStatement {
                    continue;
                }
                let case = Case { steps, moment, owner };
                let is_committed = case.assert_nothing_stays(&test).await;
                // Only on SQLite can a drop wait, and so roll back to a savepoint of its own.
                assert_eq!(is_committed, db::COMMITS_ARE_REFUSED, "{case:?}");
            }
        }
    }
}

#[db::only_on(newest_sqlx, mysql, sqlite)]
#[tokio::test]
async fn p5_the_outer_transaction_commits_if_a_joined_delivery_is_dropped_during_a_nested_begin() {
    let test = Test::slow(1).await;
    for owner in OWNERS {
        let case = Case {
            steps: &[],
            moment: Moment::Begins,
            owner,
        };
        assert!(case.assert_nothing_stays(&test).await, "{case:?}");
    }
}
