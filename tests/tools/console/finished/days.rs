//! Reruns of claims in PostgreSQL's table by days.

use super::shop::{Shop, book};

#[tokio::test]
async fn p2_a_dropped_rerun_restores_a_claim_in_the_table_by_days() {
    let shop = Shop::new().await;
    shop.run(shop.keeping().on("paid", book), async || {
        shop.finish("paid", ["m-1"], "").await;
    })
    .await;
    shop.idem("days create").await.done();
    shop.execute(
        "INSERT INTO processed_messages_by_day (consumer, message_id, day, processed_at) \
         SELECT consumer, message_id, current_date, processed_at FROM processed_messages; DELETE FROM processed_messages",
    )
    .await;
    shop.now().await;
    shop.idem("rerun books --id m-1 --yes").await.done();
    assert_eq!(shop.count("processed_messages_by_day").await, 0);
    shop.idem("inbox drop --handler books --yes").await.done();
    assert_eq!(
        shop.count("processed_messages_by_day WHERE day = current_date").await,
        1
    );
}
