//! The rows of `idem_outbox_gates` on MySQL, which a dump without data leaves out.

use idem::Outbox;
use idem_tests::Fixture;
use sqlx::MySqlPool;

use super::Db;
use super::letters::{Guest, run};

async fn gates(pool: &MySqlPool) -> Vec<i32> {
    let select = sqlx::query_scalar("SELECT gate FROM idem_outbox_gates ORDER BY gate");
    select.fetch_all(pool).await.unwrap()
}

async fn migrated(fixture: &Fixture<Db>) -> MySqlPool {
    let pool = fixture.pool(2).await;
    idem::migrate(&pool).await.unwrap();
    Outbox::new(&pool).migrate().await.unwrap();
    pool
}

#[tokio::test]
async fn migrate_inserts_missing_gates() {
    let fixture = Fixture::<Db>::new().await;
    let pool = migrated(&fixture).await;
    for missing in ["0, 1", "0", "1"] {
        run(
            &pool,
            &format!("DELETE FROM idem_outbox_gates WHERE gate IN ({missing})"),
        )
        .await;
        Outbox::new(&pool).migrate().await.unwrap();
        assert_eq!(gates(&pool).await, [0, 1], "{missing}");
    }
}

#[tokio::test]
async fn migrate_succeeds_without_the_right_to_read_or_insert_a_gate() {
    let fixture = Fixture::<Db>::new().await;
    let owner = migrated(&fixture).await;
    run(&owner, "DELETE FROM idem_outbox_gates WHERE gate = 1").await;
    let guest = Guest::new(&fixture, &owner, idem::sql::OUTBOX_TABLES).await;
    Outbox::new(&guest.pool).migrate().await.unwrap();

    run(&owner, &format!("GRANT SELECT ON idem_outbox_gates TO {}", guest.name)).await;
    Outbox::new(&guest.pool).migrate().await.unwrap();
    assert_eq!(gates(&owner).await, [0]);
    guest.remove(&owner).await;
}
