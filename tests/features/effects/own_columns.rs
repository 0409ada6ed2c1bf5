//! Effects on PostgreSQL, with a table of claims that a program's own migration has given other types.

use std::time::Duration;

use idem::effects::{Failed, Provider};
use idem::{Outcome, Unprepared, idempotent};
use idem_tests::Fixture;
use sqlx::{Executor as _, PgConnection, Postgres};

const PAYMENTS: Provider = Provider::keyed(Duration::from_hours(24));

#[idempotent(key = "id", consumer = "own-columns", retain = "forever")]
async fn charge(
    _: &mut PgConnection,
    id: u32,
    #[effect(via = PAYMENTS, call = async { Ok::<_, Failed>(key.to_string()) })] _receipt: String,
) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn p17_an_unprepared_effect_works_if_the_claims_fingerprint_is_a_text() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(2).await;
    idem::effects::set_namespace("test");
    idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
    idem::migrate(&pool).await.unwrap();
    idem::DeadLetters::new(&pool).migrate().await.unwrap();
    let alter = "ALTER TABLE processed_messages ALTER fingerprint TYPE text";
    pool.execute(alter).await.unwrap();

    assert_eq!(charge(Unprepared(&pool), 1).await.unwrap(), Outcome::Processed(()));
    assert_eq!(charge(Unprepared(&pool), 1).await.unwrap(), Outcome::Duplicate);
}
