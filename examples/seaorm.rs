//! SeaORM entities in a handler: an order that is delivered twice gets one invoice.
//!
//! ```text
//! cargo run --example seaorm --features seaorm
//! ```
//!
//! It runs on SQLite in memory. For PostgreSQL or MySQL, change the URL, the handler's connection type, and the feature
//! of `idem-sea-orm`.

use idem::idempotent;
use idem::sea_orm::{Orm, pool};
use sea_orm::{ActiveModelTrait, ConnectionTrait, Database, DbErr, EntityTrait, Schema, Set};
use sqlx::{Sqlite, SqliteConnection};

#[allow(unreachable_pub, reason = "SeaORM's macros need public items")]
mod invoice {
    use sea_orm::entity::prelude::*;

    #[derive(Clone, Debug, PartialEq, DeriveEntityModel)]
    #[sea_orm(table_name = "invoices")]
    pub struct Model {
        #[sea_orm(primary_key)]
        pub id: i32,
        pub customer: String,
        pub cents: i64,
    }

    #[derive(Copy, Clone, Debug, EnumIter, DeriveRelation)]
    pub enum Relation {}

    impl ActiveModelBehavior for ActiveModel {}
}

struct Order {
    id: &'static str,
    customer: &'static str,
    cents: i64,
}

#[idempotent(key = "order.id", consumer = "invoices")]
async fn bill(tx: &mut SqliteConnection, order: &Order) -> Result<i32, DbErr> {
    let db = Orm::new(tx);
    let invoice = invoice::ActiveModel {
        customer: Set(order.customer.to_owned()),
        cents: Set(order.cents),
        ..Default::default()
    };
    Ok(invoice.insert(&db).await?.id)
}

#[tokio::main]
async fn main() -> Result<(), DbErr> {
    let db = Database::connect("sqlite::memory:").await?;
    idem::migrate(pool::<Sqlite>(&db)?).await?;
    let schema = Schema::new(db.get_database_backend());
    db.execute(&schema.create_table_from_entity(invoice::Entity)).await?;

    for (id, customer, cents) in [("o-1", "alice", 1200), ("o-2", "bob", 800), ("o-1", "alice", 1200)] {
        let order = Order { id, customer, cents };
        let outcome = bill(pool(&db)?, &order).await?;
        println!("order {id}: {outcome:?}");
    }
    for invoice in invoice::Entity::find().all(&db).await? {
        println!(
            "invoice {}: {} owes {} cents",
            invoice.id, invoice.customer, invoice.cents
        );
    }
    Ok(())
}
