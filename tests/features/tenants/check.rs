use std::sync::{Arc, Mutex};

use idem::Tenant;
use idem::doctor::{Finding, Severity};
use idem_tests::findings::Place;
use sqlx::AssertSqlSafe;
use tracing::instrument::WithSubscriber as _;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

use super::SWITCH;
use super::shop::{Bank, Shop, bill, ship};
use crate::TURN;

async fn finding(shop: &Shop, about: &str) -> Option<Finding> {
    let mut findings = idem::doctor(&shop.pool).await.unwrap().findings.into_iter();
    findings.find(|finding| finding.check == "tenants" && finding.what.contains(about))
}

pub(crate) async fn before_any_delivery() -> Place {
    let shops = [Shop::new().await, Shop::new().await, Shop::new().await];
    let found = finding(&shops[0], "3 stores (schemas or databases) without a tenant").await.unwrap();
    assert_eq!(found.severity, Severity::Error);
    for shop in &shops {
        assert!(found.what.contains(shop.fixture.name()), "{found}");
    }
    assert!(found.remedy.contains("`idem::Tenant::new(name)?.assign(&pool)?`"));
    let name = |shop: &Shop| Tenant::new(shop.fixture.name()).unwrap().assign(&shop.pool).unwrap();
    shops[1..].iter().for_each(name);
    // One store may stay without a name, however many pools lead to it.
    idem::migrate(&shops[0].fixture.pool(1).await).await.unwrap();
    assert_eq!(finding(&shops[0], "without a tenant").await, None);
    name(&shops[0]);
    found.place()
}

/// Both pools have their tenants, but the deliveries run in transactions that do not know them. Returns how many stores
/// the doctor then reports.
pub(crate) async fn after_deliveries() -> usize {
    let shops = [Shop::named().await.0, Shop::named().await.0];
    for shop in &shops {
        // Where the database allows it, one pool serves both.
        let mut own = SWITCH.map_or(shop, |_| &shops[0]).pool.begin().await.unwrap();
        if let Some(switch) = SWITCH {
            let switch = AssertSqlSafe(format!("{switch} {}", shop.fixture.name()));
            sqlx::raw_sql(switch).execute(&mut *own).await.unwrap();
        }
        assert!(ship(&mut own, "order-1").await.unwrap().is_processed());
        own.commit().await.unwrap();
    }
    let found = finding(&shops[1], "without a tenant").await.unwrap();
    found.what.split(' ').nth(3).unwrap().parse().unwrap()
}

#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl<S: tracing::Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if (event.metadata().target(), *event.metadata().level()) == ("idem", tracing::Level::WARN) {
            self.0.lock().unwrap().push(format!("{event:?}"));
        }
    }
}

#[tokio::test]
async fn two_databases_with_the_same_tenant_name_cause_one_warning() {
    let _turn = TURN.lock().await;
    let bank = Bank::default();
    let log = Warnings::default();
    let one = Shop::new().await;
    let other = Shop::new().await;
    let tenant = Tenant::new(one.fixture.name()).unwrap();
    let warnings = || log.0.lock().unwrap().clone();
    let deliveries = async {
        for pool in [&one.pool, &one.fixture.pool(1).await] {
            let _ = bill(tenant.on(pool), "order-1", &bank).await.unwrap();
        }
        assert!(warnings().is_empty());
        for id in ["order-1", "order-2"] {
            let _ = bill(tenant.on(&other.pool), id, &bank).await.unwrap();
        }
    };
    let subscriber = tracing_subscriber::registry().with(log.clone());
    Box::pin(deliveries).with_subscriber(subscriber).await;
    assert!(
        matches!(&warnings()[..], [warning] if warning.contains(other.fixture.name())),
        "{:?}",
        warnings()
    );
    assert!(
        finding(&one, &format!("2 stores (schemas or databases) as the tenant `{tenant}`"))
            .await
            .is_some()
    );
}
