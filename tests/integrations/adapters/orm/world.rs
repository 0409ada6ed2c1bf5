//! A database with the entities' tables, reached through SeaORM's connection.

use idem::Outcome;
use idem_sea_orm::Orm;
use idem_tests::Fixture;
use sea_orm::{ActiveModelTrait, ConnectionTrait, DatabaseConnection, DbErr, EntityTrait, QueryOrder, Schema, Set};

use super::{Connection, Db};
use crate::entities::{invoice, line};

pub(super) struct World {
    pub(super) db: DatabaseConnection,
    pub(super) fixture: Fixture<Db>,
}

impl World {
    pub(super) async fn new(connections: u32) -> Self {
        let fixture = Fixture::<Db>::new().await;
        let db = DatabaseConnection::from(fixture.pool(connections).await);
        let schema = Schema::new(db.get_database_backend());
        db.execute(&schema.create_table_from_entity(invoice::Entity))
            .await
            .unwrap();
        db.execute(&schema.create_table_from_entity(line::Entity))
            .await
            .unwrap();
        let world = Self { db, fixture };
        idem::migrate(world.pool()).await.unwrap();
        world
    }

    pub(super) fn pool(&self) -> &sqlx::Pool<Db> {
        idem_sea_orm::pool(&self.db).unwrap()
    }

    /// Delivers the message `m1` to this body.
    pub(super) async fn deliver(
        &self,
        body: impl AsyncFnOnce(Orm<'_, Db>) -> Result<(), DbErr>,
    ) -> Result<Outcome<()>, DbErr> {
        run(self.pool(), "m1", body).await
    }

    /// The names of the committed invoices, oldest first.
    pub(super) async fn names(&self) -> Vec<String> {
        let invoices = invoice::Entity::find().order_by_asc(invoice::Column::Id);
        let invoices = invoices.all(&self.db).await.unwrap();
        invoices.into_iter().map(|invoice| invoice.name).collect()
    }
}

#[idem::idempotent(key = "id", consumer = "orm")]
async fn run(
    #[tx] tx: &mut Connection,
    id: &str,
    body: impl AsyncFnOnce(Orm<'_, Db>) -> Result<(), DbErr>,
) -> Result<(), DbErr> {
    body(Orm::new(tx)).await
}

pub(super) async fn add(db: &impl ConnectionTrait, name: &str) -> Result<invoice::Model, DbErr> {
    let invoice = invoice::ActiveModel {
        name: Set(name.to_owned()),
        cents: Set(1),
        ..Default::default()
    };
    invoice.insert(db).await
}
