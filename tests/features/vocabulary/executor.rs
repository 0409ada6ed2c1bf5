//! `&mut Tx` as an executor, on each database.

macro_rules! on_database {
    ($module:ident, $database:ident) => {
        mod $module {
            use futures_util::TryStreamExt as _;
            use idem::{Outcome, Tx, idempotent};
            use idem_tests::Fixture;
            use sqlx::{Executor, SqlSafeStr as _, Statement as _, $database};

            type Db = $database;

            const ADD: &str = "UPDATE totals SET total = total + 1";
            const TOTAL: &str = "SELECT total FROM totals";

            async fn add(executor: impl Executor<'_, Database = Db>) -> sqlx::Result<()> {
                sqlx::query(ADD).execute(executor).await.map(drop)
            }

            /// Adds six, once in each spelling.
            #[idempotent(key = "id", consumer = "spellings")]
            async fn spell(tx: &mut Tx<$database>, id: u32, fails: bool) -> anyhow::Result<i64> {
                sqlx::query(ADD).execute(&mut *tx).await?;
                sqlx::query(ADD).execute(&mut **tx).await?;
                tx.execute(ADD).await?;
                add(&mut *tx).await?;
                let statement = tx.prepare(ADD.into_sql_str()).await?;
                statement.query().execute(&mut *tx).await?;
                let all: Vec<i64> = sqlx::query_scalar::<_, i64>(TOTAL)
                    .fetch(&mut *tx)
                    .try_collect()
                    .await?;
                let one: i64 = sqlx::query_scalar(TOTAL).fetch_one(&mut *tx).await?;
                assert_eq!(all, [one]);
                sqlx::query(ADD).execute(tx).await?;
                anyhow::ensure!(!fails, "the body fails");
                Ok(one)
            }

            /// The body may run again, and the database has an alias.
            #[idempotent(key = "id", consumer = "aliased", retries = 2, coalesce)]
            async fn aliased(tx: &mut Tx<Db>, id: u32) -> sqlx::Result<()> {
                sqlx::query(ADD).execute(tx).await.map(drop)
            }

            #[tokio::test]
            async fn p1_queries_on_the_handlers_tx_commit_or_roll_back_together_with_the_claim() {
                let fixture = Fixture::<Db>::new().await;
                let pool = fixture.pool(2).await;
                idem::migrate(&pool).await.unwrap();
                let table = "CREATE TABLE totals (total bigint NOT NULL); INSERT INTO totals VALUES (0)";
                sqlx::raw_sql(table).execute(&pool).await.unwrap();
                let total = async || {
                    sqlx::query_scalar::<_, i64>(TOTAL)
                        .fetch_one(&pool)
                        .await
                        .unwrap()
                };

                spell(&pool, 1, true).await.unwrap_err();
                assert_eq!(total().await, 0);

                let owned = pool.clone();
                let spawned = tokio::spawn(async move { spell(&owned, 1, false).await });
                assert_eq!(spawned.await.unwrap().unwrap(), Outcome::Processed(5));
                assert_eq!(spell(&pool, 1, false).await.unwrap(), Outcome::Duplicate);
                assert_eq!(aliased(&pool, 1).await.unwrap(), Outcome::Processed(()));
                assert_eq!(total().await, 7);
            }
        }
    };
}

on_database!(postgres, Postgres);
on_database!(mysql, MySql);
on_database!(sqlite, Sqlite);

/// The attribute refuses `tx.commit()`, but not on a nested transaction of the same name.
#[expect(dead_code, reason = "it only has to compile")]
#[idem::idempotent(key = "id", consumer = "nested")]
async fn nested(tx: &mut sqlx::PgConnection, id: u32) -> sqlx::Result<()> {
    let tx = sqlx::Connection::begin(tx).await?;
    tx.commit().await
}
