//! Methods as handlers.

use std::marker::PhantomData;

use axum::extract::FromRef;
use idem::effects::{EffectKey, Failed, Provider};
use idem_consume::service::Harness;

use super::*;

const BANK: Provider = Provider::keyed(Duration::from_hours(30 * 24));

/// It is not `Clone`, so the state has to provide an `Arc` of it.
struct Orders(&'static str);

#[derive(Clone)]
struct Payouts(&'static str);

#[derive(Clone)]
struct App {
    orders: Arc<Orders>,
    payouts: Payouts,
}

impl FromRef<App> for Arc<Orders> {
    fn from_ref(app: &App) -> Self {
        Arc::clone(&app.orders)
    }
}

impl FromRef<App> for Payouts {
    fn from_ref(app: &App) -> Self {
        app.payouts.clone()
    }
}

fn app() -> App {
    App {
        orders: Arc::new(Orders("order")),
        payouts: Payouts("payout"),
    }
}

impl Orders {
    #[idempotent(key = "id", consumer = "method-orders", retain = "forever")]
    async fn handle(&self, tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        write(tx, &format!("{} {id}", self.0)).await
    }

    #[idempotent(key = "id", consumer = "method-shared", retain = "forever")]
    async fn share(self: Arc<Self>, tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        write(tx, &format!("shared {} {id}", self.0)).await
    }

    #[idempotent(each = "id in ids", key = "id.0", consumer = "method-batches", retain = "forever")]
    async fn count(&self, tx: &mut PgConnection, ids: Vec<MessageId>) -> anyhow::Result<()> {
        for MessageId(id) in ids {
            write(tx, &format!("counted {} {id}", self.0)).await?;
        }
        Ok(())
    }
}

impl Payouts {
    #[idempotent(key = "id", consumer = "method-payouts", retain = "forever")]
    async fn handle(&self, tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        anyhow::ensure!(id != "bad", Marked::permanent("no such seller"));
        write(tx, &format!("{} {id}", self.0)).await
    }

    #[idempotent(key = "id", consumer = "method-effects", retain = "forever")]
    async fn pay(
        &self,
        tx: &mut PgConnection,
        MessageId(id): MessageId,
        #[effect(via = BANK, request = 5_u8, call = self.transfer(key, request))] transfer: String,
    ) -> anyhow::Result<()> {
        write(tx, &format!("{transfer} for {id}")).await
    }

    #[allow(
        clippy::unused_async,
        clippy::trivially_copy_pass_by_ref,
        reason = "it stands in for a provider"
    )]
    async fn transfer(&self, _: &EffectKey, cents: &u8) -> Result<String, Failed> {
        Ok(format!("{} of {cents}", self.0))
    }
}

fn service<S>(test: &Test, state: S) -> Service<Postgres, S> {
    let service = Service::new(&test.pool, "tests").tenant(&Tenant::new(test.fixture.name()).unwrap());
    service.waive("durability").waive("in-memory").state(state)
}

#[tokio::test]
async fn methods_with_one_name_have_their_own_receivers_claims_and_dead_letters() {
    let test = Test::new().await;
    for id in ["a", "bad", "a"] {
        test.send("paid", id, "");
    }
    let routes = test.consumer().on("paid", Orders::handle).on("paid", Payouts::handle);
    let service = service(&test, app()).consume(routes).limit_of(Payouts::handle, 1);
    service.run_until_settled(&test.broker).await.unwrap();

    assert_eq!(test.sorted_effects().await, ["order a", "order bad", "payout a"]);
    assert_eq!(test.letters().await, ["method-payouts: no such seller"]);
}

#[tokio::test]
async fn a_state_in_an_arc_provides_both_kinds_of_receiver() {
    let test = Test::new().await;
    test.send("paid", "a", "");
    let routes = test.consumer().on("paid", Orders::handle).on("paid", Orders::share);
    let service = service(&test, Arc::new(Orders("whole"))).consume(routes);
    service.run_until_settled(&test.broker).await.unwrap();
    assert_eq!(test.effects().await, ["whole a", "shared whole a"]);
}

#[tokio::test]
async fn a_method_can_lag_take_batches_have_an_effect_and_a_rate_in_the_harness() {
    let test = Test::new().await;
    let pool = test.pool.clone();
    let mut harness = Harness::new(move || {
        Service::new(&pool, "tests")
            .rate_of(Payouts::pay, 100, Duration::from_secs(1))
            .state(app())
            .on("paid", Orders::count)
            .on_lagging("paid", Payouts::pay)
    })
    .await;
    for id in ["a", "b", "a"] {
        harness.send(id, Event::new("paid", &())).await;
    }
    harness.settle().await;

    let expected = [
        "counted order a",
        "counted order b",
        "payout of 5 for a",
        "payout of 5 for b",
    ];
    assert_eq!(test.sorted_effects().await, expected);
}

#[derive(Clone)]
struct Gateway<T>(PhantomData<T>);

impl<T: Sync> Gateway<T> {
    #[idempotent(key = "id", consumer = "method-generic", retain = "forever")]
    async fn any(&self, tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        write(tx, &format!("any {id}")).await
    }
}

impl Gateway<u8> {
    #[idempotent(key = "id", consumer = "method-u8", retain = "forever")]
    async fn handle(&self, _: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        Err(Marked::permanent("small").into())
    }
}

#[expect(dead_code, reason = "it only has to be told from the other")]
impl Gateway<u16> {
    #[idempotent(key = "id", consumer = "method-u16", retain = "forever")]
    async fn handle(&self, _: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
        Err(Marked::permanent("large").into())
    }
}

mod elsewhere {
    use super::*;

    impl Gateway<u8> {
        #[idempotent(key = "id", consumer = "method-elsewhere", retain = "forever")]
        pub(super) async fn r#type(&self, tx: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
            write(tx, &format!("elsewhere {id}")).await
        }
    }
}

#[tokio::test]
async fn a_method_is_found_in_a_generic_impl_a_concrete_one_and_another_module() {
    let test = Test::new().await;
    test.send("paid", "a", "");
    let routes = test
        .consumer()
        .on("paid", Gateway::<u8>::any)
        .on("paid", Gateway::<u8>::handle)
        .on("paid", Gateway::r#type);
    let service = service(&test, Gateway::<u8>(PhantomData)).consume(routes);
    service.run_until_settled(&test.broker).await.unwrap();

    assert_eq!(test.effects().await, ["any a", "elsewhere a"]);
    assert_eq!(test.letters().await, ["method-u8: small"]);
}
