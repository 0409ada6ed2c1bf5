//! Calls that look like getters of a pool compile.

use idem::inbox::Queue;
use idem::{Event, Outcome, idempotent};
use idem_consume::Inbox;
use idem_tests::Fixture;
use sqlx::{PgConnection, PgPool};

trait ToDb<T> {
    fn to_db(&self) -> T;
}

struct App(PgPool);

impl ToDb<i32> for App {
    fn to_db(&self) -> i32 {
        1
    }
}

impl ToDb<bool> for App {
    fn to_db(&self) -> bool {
        true
    }
}

#[allow(clippy::unused_self, reason = "only the signatures matter")]
impl App {
    fn db(&self) -> &PgPool {
        &self.0
    }

    fn get_db<P: From<u8>>(&self) -> P {
        P::from(2)
    }

    fn prize_pool<P: From<u8>>(&self) -> P {
        P::from(4)
    }

    fn try_db<P: TryFrom<u8>>(&self) -> Option<P> {
        P::try_from(8).ok()
    }
}

#[idempotent(key = "id", consumer = "getters")]
async fn convert(tx: &mut PgConnection, id: u32, app: &App) -> sqlx::Result<i32> {
    let code: i32 = app.to_db();
    let prize: i32 = app.prize_pool();
    let tried: i32 = app.try_db().unwrap();
    let name = app.db().connect_options().get_username().to_owned();
    Inbox::new(app.db(), "jobs")
        .send(tx, "a", Event::new("greet", &name))
        .await?;
    Queue::new(&app.0, "jobs")
        .send(tx, "b", Event::new("greet", &name))
        .await?;
    Ok(code.saturating_add(app.get_db()) + prize + tried)
}

#[tokio::test]
async fn a_body_with_generic_getters_and_an_inbox_from_its_state_compiles_quietly_and_runs() {
    let fixture = Fixture::<sqlx::Postgres>::new().await;
    let app = App(fixture.pool(2).await);
    idem::migrate(app.db()).await.unwrap();
    Queue::new(app.db(), "jobs").migrate().await.unwrap();
    assert_eq!(convert(app.db(), 1, &app).await.unwrap(), Outcome::Processed(15));
}
