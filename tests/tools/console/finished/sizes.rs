//! The operators' work does not grow with the table. `IDEM_KEPT` is the number of other messages, in powers of two.

use std::time::{Duration, SystemTime};

use idem::Pruner;
use idem::operator::{Actions, Change as _, Rerun};
use idem_tests::consuming::setting;

use super::Db;
use super::rows_read::rows_read;
use super::shop::{Shop, book};

const COLUMNS: &str = "handler, outcome, version, kept_at, source, message_type, sent_at, is_whole, ordering_key, headers, \
    payload, arrival, has_ledger";

#[tokio::test]
async fn p23_a_trace_a_rerun_and_the_pruner_read_only_their_own_messages() {
    let shop = Shop::new().await;
    let mut since = SystemTime::now();
    shop.run(shop.keeping().on("paid", book), async || {
        shop.finish("paid", ["other/0"], "").await;
        shop.now().await;
        since = SystemTime::now();
        shop.finish("paid", ["7/0", "7/1", "7/2"], "").await;
    })
    .await;
    for round in 0..setting("IDEM_KEPT", 13) {
        let changed = |column| match <Db as sqlx::Database>::NAME {
            "MySQL" => format!("concat({column}, '-{round}')"),
            _ => format!("{column} || '-{round}'"),
        };
        let [id, digest] = ["message_id", "digest"].map(changed);
        let double = format!(
            "INSERT INTO idem_finished (message_id, digest, key_hash, expires_at, {COLUMNS}) \
             SELECT {id}, {digest}, key_hash / 2 + {round}, expires_at + {round}, {COLUMNS} FROM idem_finished \
             WHERE message_id LIKE 'other/%'"
        );
        shop.execute(&double).await;
    }

    let pool = shop.pool_of_one().await;
    let actions = Actions::new(&pool, "tests");
    shop.execute("UPDATE idem_finished SET expires_at = 1 WHERE message_id IN ('7/0', '7/1')")
        .await;
    // Let the other sessions end, so that the server has counted their reads.
    shop.pool.close().await;
    tokio::time::sleep(Duration::from_millis(500)).await;
    let before = rows_read(&pool, "idem_finished").await;

    assert_eq!(actions.trace("7").await.unwrap().finished.len(), 3);
    let plan = actions
        .plan_rerun(&Rerun::period("books", since..SystemTime::now()))
        .await
        .unwrap();
    assert_eq!(plan.apply(&actions, &mut |_| {}).await.unwrap().items.len(), 3);
    assert_eq!(Pruner::new(&pool).run_once().await.unwrap().finished, 2);
    let read = rows_read(&pool, "idem_finished").await - before;
    println!("{read} rows were read");
    assert!(read < 4000, "{read} rows were read");
}
