//! Column types that a user enables on `sea-orm` alone are written and read inside a delivery, on each database.

#[allow(dead_code, reason = "the other suites use the rest")]
#[path = "../../support/fixture.rs"]
mod fixture;
#[path = "../../support/shared_servers.rs"]
mod shared_servers;

use idem::{Outcome, Tx, idempotent};
use idem_sea_orm::{Driver, Orm, pool};
use sea_orm::entity::prelude::*;
use sea_orm::{IntoActiveModel, Schema};

use crate::fixture::{Fixture, Server};

#[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
#[sea_orm(table_name = "payments")]
pub struct Model {
    #[sea_orm(primary_key, auto_increment = false)]
    pub id: Uuid,
    pub paid_at: DateTimeUtc,
    pub due_on: Date,
    pub details: Json,
    pub refund: Option<Uuid>,
}

#[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
pub enum Relation {}

impl ActiveModelBehavior for ActiveModel {}

#[idempotent(key = "payment.id.to_string()", consumer = "payments")]
async fn store<DB: Driver>(tx: &mut Tx<'_, DB>, payment: &Model) -> Result<Option<Model>, DbErr> {
    let db = Orm::<DB>::new(&mut **tx);
    payment.clone().into_active_model().insert(&db).await?;
    let found = Entity::find_by_id(payment.id).filter(Column::PaidAt.eq(payment.paid_at));
    found.one(&db).await
}

async fn round_trip<DB: Driver + Server<Db = DB>>() -> Result<(), DbErr>
where
    DatabaseConnection: From<sqlx::Pool<DB>>,
{
    let fixture = Fixture::<DB>::new().await;
    let db = DatabaseConnection::from(fixture.pool(1).await);
    idem::migrate(pool::<DB>(&db)?).await?;
    let schema = Schema::new(db.get_database_backend());
    db.execute(&schema.create_table_from_entity(Entity)).await?;
    let payment = Model {
        id: Uuid::from_u128(7),
        paid_at: "2026-03-01T12:30:05Z".parse().unwrap(),
        due_on: "2026-04-01".parse().unwrap(),
        details: r#"{"note": "it's café", "cents": [1, 2]}"#.parse().unwrap(),
        refund: None,
    };
    for expected in [Outcome::Processed(Some(payment.clone())), Outcome::Duplicate] {
        assert_eq!(store::<DB>(pool::<DB>(&db)?, &payment).await?, expected);
    }
    assert_eq!(Entity::find().all(&db).await?, [payment]);
    Ok(())
}

#[tokio::test]
async fn columns_round_trip_on_postgres() -> Result<(), DbErr> {
    round_trip::<sqlx::Postgres>().await
}

#[tokio::test]
async fn columns_round_trip_on_mysql() -> Result<(), DbErr> {
    round_trip::<sqlx::MySql>().await
}

#[tokio::test]
async fn columns_round_trip_on_sqlite() -> Result<(), DbErr> {
    round_trip::<sqlx::Sqlite>().await
}
