//! What the endpoints of `payments.rs` stored on release 763310c. The rows are in `tests/compat/endpoints`, and are never
//! rewritten. They come from these requests:
//!
//! | Path | Key | Answer |
//! |---|---|---|
//! | `/ann/1/charge` | k1, then k2 | 201 |
//! | `/bob/1/charge` | k1 | 201, with Ann's charge |
//! | `/ann/2/close` | k3 | 201 |
//! | `/ann/3/attempt` | k4 | 402 |
//! | `/ann/4/charge` | k5 | 503, because the bank's answer was lost |

use idem_consume::service::Harness;
use sqlx::{AssertSqlSafe, Database as _};

use super::Db;
use super::endpoints::assert_problem;
use super::payments::{Replica, start};
use super::world::{Bank, World};

async fn with_released_rows() -> (World, Harness<Db, Bank>, Replica) {
    let (world, app, api) = start().await;
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/compat/endpoints/763310c");
    let rows = std::fs::read_to_string(format!("{folder}/{}.sql", Db::URL_SCHEMES[0])).unwrap();
    sqlx::raw_sql(AssertSqlSafe(rows)).execute(&world.pool).await.unwrap();
    (world, app, api)
}

#[tokio::test]
async fn p17_responses_stored_by_an_earlier_release_are_returned_for_repeated_requests() {
    let (world, _app, api) = with_released_rows().await;
    let cases = [
        (
            "/ann/1/charge",
            ["k1", "k2", "new1"],
            201,
            r#""1KMPJXE5P8GHCV021ZFC5D62CV""#,
        ),
        ("/ann/2/close", ["k3", "new2", "new2"], 201, r#""ann""#),
        ("/ann/3/attempt", ["k4", "new3", "new3"], 402, "null"),
    ];
    for (path, keys, status, body) in cases {
        for key in keys {
            let response = api.post(path, key).await;
            assert_eq!(response.status(), status, "{path} {key}");
            assert_eq!(response.body(), body);
            assert_eq!(response.headers()["idempotent-replayed"], "true");
        }
    }
    assert_eq!(api.status("/ann/9/charge", "k1").await, 422);
    for key in ["k1", "k2"] {
        assert_problem(&api.post("/bob/1/charge", key).await, 409, "another request");
    }
    assert!(world.applied().await.is_empty());
    assert_eq!(world.bank.books().calls, 0);
}

#[tokio::test]
async fn p17_an_earlier_releases_unanswered_call_is_retried_with_the_same_idempotency_key() {
    let (world, _app, api) = with_released_rows().await;
    // The provider's window must not have passed, however old the data is.
    let rejuvenate = sqlx::raw_sql("UPDATE idem_effects SET seen_at = seen_at * 2");
    rejuvenate.execute(&world.pool).await.unwrap();
    let response = api.post("/ann/4/charge", "k5").await;
    assert_eq!(response.body(), r#""7PFHZ3ZB7BGQJTHMDCM2RGHYQJ""#);
    assert_eq!(world.applied().await, ["ann 4"]);
}
