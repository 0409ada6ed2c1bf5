//! Someone on call mends the example `shop` in a browser.

use std::process::Command;

use idem_tests::examples::{Process, build};
use sqlx::SqlitePool;
use tokio::task::block_in_place;

use crate::browser::{Browser, ENTER};
use crate::until;

/// The stories share one shop and one browser, which take longer to start than the stories do to run.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn an_operator_fixes_a_dead_letter_a_charge_and_a_blocked_outbox_key() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("shop.db");
    let mut command = Command::new(block_in_place(|| build("shop")));
    command.env("ADMIN", "127.0.0.1:0").env("SHOP_FILE", &file);
    let mut shop = Process::start(
        command.env_remove("BROKER_URL").env_remove("IDEM_CONSOLE_TOKEN"),
        "shop",
    );
    let link = block_in_place(|| {
        shop.wait_for("the link", |line| line.starts_with("its console: "))
            .to_owned()
    });
    let pool = SqlitePool::connect(&format!("sqlite:{}", file.display()))
        .await
        .unwrap();
    let browser = Browser::open(link.trim_start_matches("its console: ")).await;

    // The overview refreshes itself until the day's trouble has arrived.
    for concern in ["6 dead letters", "1 effect may or may not", "1 event could not be sent"] {
        browser.sees(concern).await;
    }
    keep_the_focus(&browser).await;
    correct_a_letter(&browser, &pool).await;
    settle_a_charge(&browser, &pool).await;
    unblock_a_key(&browser, &pool).await;
    browser.close().await;
}

async fn texts(pool: &SqlitePool, query: &'static str) -> Vec<String> {
    sqlx::query_scalar(query).fetch_all(pool).await.unwrap()
}

/// Focuses the second of two links with one address, and refreshes the page.
async fn keep_the_focus(browser: &Browser) {
    let script = "(async () => {
        const links = () => [...document.querySelectorAll('#live a')];
        const link = links().find((link, index, all) => all.findIndex((other) => other.href === link.href) < index);
        const rank = (link) => links().filter((other) => other.href === link.href).indexOf(link);
        link.focus();
        while (link.isConnected) await refresh(document.getElementById('live'));
        return [document.activeElement.href === link.href, rank(document.activeElement)];
    })()";
    assert_eq!(browser.evaluate(script).await, serde_json::json!([true, 1]));
}

async fn correct_a_letter(browser: &Browser, pool: &SqlitePool) {
    const ORDER: &str = "SELECT cents || ' ' || state FROM orders WHERE id = 'order-902'";
    const LETTER: &str = "SELECT state FROM idem_dead_letters WHERE CAST(payload AS text) LIKE '%order-902%'";
    assert_eq!(texts(pool, ORDER).await, [""; 0]);
    assert_eq!(texts(pool, LETTER).await, ["dead"]);
    browser.click("Review dead letters").await;
    browser.click("invalid type").await;
    browser.sees("One error").await;
    browser.click("8.00").await;
    browser.click("Correct").await;
    browser.sees("Correct the payload").await;
    browser.enter("payload", r#"{"cents": 800, "id": "order-902"}"#).await;
    browser.click("Review the change").await;
    browser.sees("Your change").await;
    let changed = browser.evaluate("[...document.querySelectorAll('del, ins')].map(line => line.innerText).join()");
    assert_eq!(changed.await, r#"−   "cents": "8.00",,+   "cents": 800,"#);
    browser.click("Replay with this payload").await;
    browser.sees("Replay finished").await;
    assert_eq!(texts(pool, ORDER).await, ["800 placed"]);
    assert_eq!(texts(pool, LETTER).await, [""; 0]);

    // The review was the answer to a form, which the browser cannot show again.
    browser.back().await;
    assert_eq!(browser.evaluate("location.protocol").await, "http:");
}

async fn settle_a_charge(browser: &Browser, pool: &SqlitePool) {
    const RECEIPTS: &str = "SELECT charge FROM receipts WHERE order_id = 'sale-3'";
    assert_eq!(texts(pool, RECEIPTS).await, [""; 0]);
    browser.press("/").await;
    browser.press(&format!("sale-3{ENTER}")).await;
    browser.sees("till called charge").await;
    browser.click("charge").await;
    browser.click("Settle as done").await;
    browser.sees("What the call would have returned").await;
    browser.sees("The provider is not called again").await;
    browser.enter("result", "\"slip-from-the-bank\"").await;
    browser.click("Settle as done").await;
    browser.sees("The effect is settled").await;
    until("the receipt", async || !texts(pool, RECEIPTS).await.is_empty()).await;
    assert_eq!(texts(pool, RECEIPTS).await, ["slip-from-the-bank"]);
}

async fn unblock_a_key(browser: &Browser, pool: &SqlitePool) {
    const SENT: &str = "SELECT type FROM idem_outbox_sent WHERE aggregateid = 'parcel-7' ORDER BY position";
    assert_eq!(texts(pool, SENT).await, [""; 0]);
    browser.click("Overview").await;
    browser.click("Unblock events").await;
    browser.sees("2 events behind it").await;
    browser.click_on("//*[@id='blocked']//button").await;
    browser.sees("1 event will be retried").await;
    until("three events", async || texts(pool, SENT).await.len() >= 3).await;
    assert_eq!(
        texts(pool, SENT).await,
        ["parcels.packed", "parcels.collected", "parcels.delivered"]
    );
}
