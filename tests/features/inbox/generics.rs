//! Handlers that are written once for several types of message.

use idem::failures::Filter;
use idem::{DeadLetters, Event, Tx, idempotent};
use idem_consume::service::{Harness, MessageId, State};
use idem_tests::consuming::until;

use super::Db;
use super::world::{Fault, Running, Script, World, numbered, refusal};

trait Kind: Send + 'static {
    const NAME: &str;
}

struct Payment;
struct Refund;

impl Kind for Payment {
    const NAME: &str = "payment";
}

impl Kind for Refund {
    const NAME: &str = "refund";
}

#[idempotent(key = "(T::NAME, &id)", consumer = "entries", retain = "forever")]
async fn store<T: Kind>(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("{} {id}", T::NAME)).await
}

#[idempotent(
    each = "MessageId(id) in ids",
    key = "id",
    consumer = "entry-batches",
    retain = "forever"
)]
async fn store_all<T: Kind>(
    tx: &mut Tx<'_, Db>,
    ids: Vec<MessageId>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    for MessageId(id) in ids {
        script.perform(tx, format!("{} {id}", T::NAME)).await?;
    }
    Ok(())
}

#[idempotent(key = "id", consumer = "entry-groups", retain = "forever", coalesce)]
async fn store_together<T: Kind>(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("{} {id}", T::NAME)).await
}

macro_rules! handlers {
    ($($name:ident: $kind:ty, $consumer:literal;)*) => {$(
        #[idempotent(key = "id", consumer = $consumer, retain = "forever")]
        async fn $name(tx: &mut Tx<'_, Db>, id: MessageId, State(script): State<Script>) -> anyhow::Result<()> {
            script.perform(tx, format!("{} {}", <$kind>::NAME, id.0)).await
        }
    )*};
}

handlers! {
    store_payment: Payment, "macro-payments";
    store_refund: Refund, "macro-refunds";
}

async fn send_ten_of_each(world: &World) {
    world.send("paid", numbered("p", 10)).await;
    world.send("refunded", numbered("r", 10)).await;
}

async fn assert_ten_of_each(world: &World, running: Running) {
    world.until_applied("", 20).await;
    world.finish([running]).await;
    assert_eq!(world.applied("payment p").await.len(), 10);
    assert_eq!(world.applied("refund r").await.len(), 10);
    assert_eq!(world.applied("").await.len(), 20);
}

#[tokio::test]
async fn p18_each_route_calls_its_own_instance_of_a_generic_handler() {
    for form in ["plain", "batch", "coalesce", "macro"] {
        let world = World::new().await;
        let service = world.short_form();
        let service = match form {
            "plain" => service.on("paid", store::<Payment>).on("refunded", store::<Refund>),
            "batch" => service
                .on("paid", store_all::<Payment>)
                .on("refunded", store_all::<Refund>),
            "coalesce" => service
                .on("paid", store_together::<Payment>)
                .on("refunded", store_together::<Refund>),
            _ => service.on("paid", store_payment).on("refunded", store_refund),
        };
        send_ten_of_each(&world).await;
        assert_ten_of_each(&world, Running::start(service)).await;
    }
}

#[tokio::test]
async fn p18_copies_and_replays_reach_the_right_instance() {
    for world in World::both().await {
        world.script.fail("refund r1", Fault::Outage);
        world.script.fail("refund r2", Fault::Permanent);
        world.script.fail("payment p2", Fault::Permanent);
        let service = world.short_form().on("paid", store::<Payment>);
        let service = service.on("refunded", store::<Refund>).limit_of(store::<Refund>, 1);
        let running = Running::start(service);
        send_ten_of_each(&world).await;
        world.until_applied("", 17).await;
        until("the letters", async || world.letters().await.len() == 2).await;

        world.script.fix();
        DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
        until("the replays", async || world.letters().await.is_empty()).await;
        assert_ten_of_each(&world, running).await;
    }
}

#[tokio::test]
async fn p18_two_instances_that_would_get_one_message_are_refused() {
    let world = World::new().await;
    let service = world.short_form().on("paid", store::<Payment>).on("#", store::<Refund>);
    let refusal = refusal(service).await;
    assert!(
        refusal.contains("two instances of the generic handler `store`"),
        "{refusal}"
    );
}

#[tokio::test]
async fn p18_the_type_in_the_key_tells_apart_two_messages_with_one_id() {
    let world = World::new().await;
    let pool = world.pool.clone();
    let script = world.script.clone();
    let mut app = Harness::new(move || {
        let service = idem_consume::Service::new(&pool, "tests").state(script.clone());
        let service = service.on("paid", store::<Payment>).on("refunded", store::<Refund>);
        service.waive("shared-consumer")
    })
    .await;
    for kind in ["paid", "refunded", "paid"] {
        app.send("1", Event::new(kind, &())).await;
        app.settle().await;
    }
    assert_eq!(world.applied("").await, ["payment 1", "refund 1"]);
}
