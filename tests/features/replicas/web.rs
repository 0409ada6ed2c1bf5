//! A web process, and the requests that it gets.

use hmac::{Hmac, KeyInit as _, Mac as _};
use idem_tests::examples::Process;
use idem_tests::own::free_port;

use super::world::World;

pub(super) struct Web {
    pub(super) process: Process,
    address: String,
    admin: String,
}

impl Web {
    pub(super) fn start(world: &mut World, routes: &str) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        world.settings.push(("LISTEN", address.clone()));
        let (process, ready) = world.start_with_findings(&format!("{routes} serve web"));
        world.settings.pop();
        let admin = ready.strip_prefix("ready ").unwrap().to_owned();
        Self {
            process,
            address,
            admin,
        }
    }

    /// Sends a webhook, a job and an event with this id.
    pub(super) async fn send(&self, id: &str) {
        let client = reqwest::Client::new();
        let post = |path: &str| client.post(format!("http://{}/{path}", self.address));
        let mac = Hmac::<sha2::Sha256>::new_from_slice(b"secret").unwrap();
        let signature = hex::encode(mac.chain_update("{}").finalize().into_bytes());
        let webhook = post("github")
            .header("x-hub-signature-256", format!("sha256={signature}"))
            .header("x-github-event", "push")
            .header("x-github-delivery", id)
            .body("{}");
        for request in [webhook, post(&format!("jobs/{id}")), post(&format!("events/{id}"))] {
            let response = request.send().await.unwrap().error_for_status().unwrap();
            assert_eq!(response.text().await.unwrap(), "");
        }
    }

    pub(super) async fn assert_healthy(&self) {
        assert_healthy(&self.admin).await;
    }
}

pub(super) async fn assert_healthy(admin: &str) {
    for probe in ["healthz", "readyz"] {
        let response = reqwest::get(format!("http://{admin}/{probe}")).await.unwrap();
        assert_eq!(response.status(), 200, "{:?}", response.text().await);
    }
}

pub(super) async fn count(world: &World, rows: &str) -> i64 {
    let select = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {rows}"));
    sqlx::query_scalar(select).fetch_one(&world.pool).await.unwrap()
}
