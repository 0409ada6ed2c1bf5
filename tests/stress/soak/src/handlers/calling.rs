//! The handlers with an effect.

use std::time::Duration;

use idem::effects::Provider;

use super::Delivered;
use crate::calls::{LEASE, Watch};
use crate::harm::{Conduct, Point, reach};
use crate::message::{Kind, Message};
use crate::store::Store;

const KEYED: Provider = Provider::keyed(Duration::from_hours(48)).lease(LEASE);
const ONCE: Provider = Provider::once().lease(LEASE);

macro_rules! handlers {
    ($module:ident, $connection:ident) => {
        mod $module {
            use idem::idempotent;
            use sqlx::{QueryBuilder, $connection};

            use super::{Conduct, Delivered, KEYED, Kind, Message, ONCE, Point, Watch, reach};
            use crate::handlers::Fault;
            use crate::handlers::$module::{Pool, end};

            #[idempotent(key = "message.key()", consumer = "pay", retain = "7d", redelivery = "1d")]
            async fn pay(
                tx: &mut $connection,
                message: &Message,
                conduct: Conduct,
                watch: &Watch,
                #[effect(via = KEYED, call = watch.call(Some(key)))] charge: i64,
            ) -> Result<(), Fault> {
                watch.stored();
                keep_receipt(tx, message, conduct, charge).await
            }

            #[idempotent(key = "message.key()", consumer = "mail", retain = "7d", redelivery = "1d")]
            async fn mail(
                tx: &mut $connection,
                message: &Message,
                conduct: Conduct,
                watch: &Watch,
                #[effect(via = ONCE, call = watch.call(None))] charge: i64,
            ) -> Result<(), Fault> {
                watch.stored();
                keep_receipt(tx, message, conduct, charge).await
            }

            async fn keep_receipt(
                tx: &mut $connection,
                message: &Message,
                conduct: Conduct,
                charge: i64,
            ) -> Result<(), Fault> {
                reach(Point::AfterClaim);
                let mut insert = QueryBuilder::new("INSERT INTO receipts (message, charge) VALUES (");
                insert
                    .push_bind(message.number)
                    .push(", ")
                    .push_bind(charge)
                    .push(")");
                insert.build().execute(&mut *tx).await?;
                reach(Point::InTheBody);
                end(tx, message, conduct).await
            }

            pub(super) async fn deliver(pool: &Pool, message: &Message, conduct: Conduct, watch: &Watch) -> Delivered {
                match message.kind {
                    Kind::Pay => Box::pin(pay(pool, message, conduct, watch)).await,
                    _ => Box::pin(mail(pool, message, conduct, watch)).await,
                }
            }
        }
    };
}

handlers!(postgres, PgConnection);
handlers!(mysql, MySqlConnection);
handlers!(sqlite, SqliteConnection);

impl Store {
    pub(crate) async fn call(&self, watch: Watch, message: &Message, conduct: Conduct) -> Delivered {
        let delivered = match self {
            Self::Postgres(pool) => postgres::deliver(pool, message, conduct, &watch).await,
            Self::MySql(pool) => mysql::deliver(pool, message, conduct, &watch).await,
            Self::Sqlite(pool) => sqlite::deliver(pool, message, conduct, &watch).await,
        };
        watch.end(&delivered);
        delivered
    }
}
