//! Handlers that take the service's state, or parts of it.

use idem_consume::service::{Content, FromMessage, FromRef};

use super::*;

/// Not `Clone`, because no handler takes all of it.
struct App {
    script: Script,
    name: &'static str,
}

struct Name(&'static str);

impl FromRef<App> for Name {
    fn from_ref(app: &App) -> Self {
        Self(app.name)
    }
}

impl FromRef<App> for Script {
    fn from_ref(app: &App) -> Self {
        app.script.clone()
    }
}

#[idempotent(key = "id", consumer = "greetings", attempts = 3, redelivery = "1d", retain = "30d")]
async fn greet(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    State(name): State<Name>,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("{} {id}", name.0)).await
}

#[tokio::test]
async fn handlers_can_extract_individual_parts_of_the_services_state() {
    let test = Test::new().await;
    test.send("paid", "a", "");
    let script = test.script.clone();
    let name = "hello";
    let service = Service::new(&test.pool, "tests").tenant(&Tenant::new(test.fixture.name()).unwrap());
    let service = service
        .waive("durability")
        .waive("in-memory")
        .state(App { script, name });
    let routes = test.consumer().on("#", greet).on("#", bill);
    service.consume(routes).run_until_settled(&test.broker).await.unwrap();
    assert_eq!(test.effects().await, ["hello a", "bill a"]);
    assert_eq!(test.script.count("hello a"), 1);
}

/// In each of these, only a `State` says what the type of the state is, as in programs from before there were parts.
#[expect(dead_code, reason = "it only has to compile")]
fn the_type_of_the_state_is_inferred(test: &Test) {
    #[idempotent(key = "id", consumer = "fees", attempts = 3, redelivery = "1d", retain = "30d")]
    async fn charge(tx: &mut PgConnection, MessageId(id): MessageId, State(fee): State<u16>) -> anyhow::Result<()> {
        write(tx, &format!("{id} {fee}")).await
    }

    struct Fee(u32);

    impl FromMessage<u16> for Fee {
        fn from_message(message: &Content, state: &u16) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
            let State(fee) = State::from_message(message, state)?;
            Ok(Self(fee.count_ones()))
        }
    }

    let service = || Service::new(&test.pool, "tests");
    drop(format!("{:?}", test.consumer().on("#", charge)));
    drop(service().state(30).consume(test.consumer().on("#", charge)));
    drop(service().state(3_u8.into()).consume(test.consumer().on("#", charge)));
    drop(service().state(3_u16).consume(test.consumer().on("#", echo)));
    let routers = [test.consumer().on("#", charge)];
    drop(routers.into_iter().fold(service().state(30), Service::consume));
}
