use std::sync::Mutex;

use idem::effects::{EffectKey, Failed, Provider};
use idem::outbox::EventId;
use idem::{Event, Outbox, Tenant, Tx, idempotent};
use idem_tests::Fixture;
use sqlx::Pool;

use super::Db;

const KEYED: Provider = Provider::keyed(std::time::Duration::from_hours(24));

/// One tenant's store.
pub(super) struct Shop {
    pub(super) pool: Pool<Db>,
    pub(super) fixture: Fixture<Db>,
}

impl Shop {
    pub(super) async fn new() -> Self {
        assert!(idem::effects::set_namespace("test"));
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(2).await;
        idem::migrate(&pool).await.unwrap();
        Outbox::new(&pool).migrate().await.unwrap();
        Self { pool, fixture }
    }

    /// With a tenant that has the name of the store.
    pub(super) async fn named() -> (Self, Tenant) {
        let shop = Self::new().await;
        let tenant = Tenant::new(shop.fixture.name()).unwrap();
        tenant.assign(&shop.pool).unwrap();
        (shop, tenant)
    }

    /// So that `order-1` is new again.
    pub(super) async fn forget(&self) {
        let delete = "DELETE FROM processed_messages; DELETE FROM idem_effects; DELETE FROM outbox";
        sqlx::raw_sql(delete).execute(&self.pool).await.unwrap();
    }
}

/// Records the keys that it gets, and loses as many answers as it is told to.
#[derive(Default)]
pub(super) struct Bank {
    pub(super) keys: Mutex<Vec<EffectKey>>,
    pub(super) loses: usize,
}

impl Bank {
    async fn charge(&self, key: &EffectKey) -> Result<String, Failed> {
        tokio::task::yield_now().await;
        let mut keys = self.keys.lock().unwrap();
        keys.push(*key);
        if keys.len() <= self.loses {
            Err(std::io::Error::other("no answer"))?;
        }
        Ok(key.to_string())
    }
}

/// Returns the effect's key.
#[idempotent(key = "id", consumer = "billing")]
pub(super) async fn bill(
    _: &mut Tx<'_, Db>,
    id: &str,
    bank: &Bank,
    #[effect(via = "KEYED", call = "bank.charge(key)")] charge: String,
) -> anyhow::Result<String> {
    Ok(charge)
}

#[idempotent(key = "id", consumer = "notifying", redelivery = "1h", retain = "7d")]
pub(super) async fn notify(
    _: &mut Tx<'_, Db>,
    id: &str,
    bank: &Bank,
    #[effect(via = "KEYED", call = "bank.charge(key)", no_ledger)] mail: String,
) -> anyhow::Result<String> {
    Ok(mail)
}

#[idempotent(key = "id", consumer = "shipping", allow_shared_consumer)]
pub(super) async fn ship(tx: &mut Tx<'_, Db>, id: &str) -> anyhow::Result<EventId> {
    tx.publish(placed())?;
    Ok(tx.publish(Event::new("shipped", id))?)
}

#[idempotent(key = "id", consumer = "ordering")]
pub(super) async fn ship_nested(tx: &mut Tx<'_, Db>, id: &str) -> anyhow::Result<EventId> {
    Ok(ship(tx, id).await?.value().unwrap())
}

#[idempotent(key = "id", consumer = "shipping", allow_shared_consumer, each = "id in ids")]
pub(super) async fn ship_all(tx: &mut Tx<'_, Db>, ids: Vec<&str>) -> anyhow::Result<EventId> {
    Ok(tx.publish(Event::new("shipped", &ids).caused_by(ids[0]))?)
}

pub(super) fn placed() -> Event {
    Event::new("placed", &()).id_from("order-1")
}
