//! Back, a reload or a new sign-in never turns a question about one row into one about more.

use idem::inbox::Queue;
use idem::prelude::*;
use idem_console::Console;
use sqlx::Sqlite;

use crate::browser::Browser;
use crate::http::{Site, TOKEN};
use crate::store::{Store, event};

/// Returns a store with eleven each of dead letters, delayed messages, sent events and unsent events.
async fn filled_store() -> Store<Sqlite> {
    let store = Store::<Sqlite>::new().await;
    let queue = Queue::new(&store.pool, "shop");
    queue.migrate().await.unwrap();
    let keys: Vec<String> = (0..11).map(|number| format!("k{number}")).collect();
    for key in &keys {
        store.give_up(key, b"{}", "no").await;
        let mut tx = idem::begin(&store.pool).await.unwrap();
        let delayed = Event::new("due", &()).delay(std::time::Duration::from_hours(24));
        queue.send(&mut tx, key, delayed).await.unwrap();
        tx.commit().await.unwrap();
    }
    store.publish(keys.iter().map(|key| event("sent", key, ""))).await;
    store.relay("none").await;
    store.publish(keys.iter().map(|key| event("unsent", key, ""))).await;
    store
}

#[tokio::test]
async fn a_request_without_a_selection_means_no_rows_and_the_lists_ask_for_all_explicitly() {
    let store = filled_store().await;
    let site = Site::of(Console::new(&store.pool)).await;
    for path in [
        "/letters/drop",
        "/letters/replay?consumer=",
        "/inbox/drop",
        "/inbox/run",
        "/outbox/drop",
        "/outbox/resend",
    ] {
        site.get(path).await.has(400, &["Nothing is selected"]);
    }
    site.post("/outbox/retry", "").await.has(400, &["Nothing is selected"]);

    for (list, link, question) in [
        ("/letters", "Drop all that match", "Drop 11 dead letters?"),
        ("/letters", "Replay all that match", "Replay 11 dead letters?"),
        ("/outbox", "Drop all", "Drop 11 events?"),
        ("/outbox?state=sent", "Resend all", "Resend 11 events?"),
    ] {
        site.wait_for(&site.get(list).await.link(link), question).await;
    }
}

/// Asserts that the page asks about one row at most, before and after a reload.
async fn assert_narrow(browser: &Browser) {
    for _ in 0..2 {
        let title = browser.evaluate("document.querySelector('h1')?.innerText ?? ''").await;
        let title = title.as_str().unwrap();
        assert!(!title.ends_with('?') || title.contains(" 1 "), "{title}");
        browser.reload().await;
    }
}

async fn sign_in(browser: &Browser) {
    browser.sees("Enter the token").await;
    browser.enter("token", TOKEN).await;
    browser.click("Sign in").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn back_and_a_reload_never_widen_a_question_in_a_browser() {
    let store = filled_store().await;
    let site = Site::of(Console::new(&store.pool)).await;
    let browser = Browser::open(&format!("{}/?token={TOKEN}", site.origin)).await;
    for (path, label) in [
        ("/letters/drop?id=1", "Drop 1 dead letter"),
        ("/letters/replay?id=2", "Replay 1 dead letter"),
        ("/inbox/drop?position=1", "Drop 1 message"),
        ("/inbox/run?position=2", "Run 1 message"),
        ("/outbox/drop?key=k1", "Drop 1 event"),
        ("/outbox/resend?key=k2", "Resend 1 event"),
    ] {
        let url = format!("{}{path}", site.origin);
        let question = format!("{label}?");

        // The sign-in comes before the question.
        browser.sign_out().await;
        browser.go(&url).await;
        sign_in(&browser).await;
        browser.sees(&question).await;
        assert_narrow(&browser).await;
        browser.back().await;
        assert_narrow(&browser).await;

        // The sign-in comes between the question and its confirmation.
        browser.go(&url).await;
        browser.sees(&question).await;
        browser.sign_out().await;
        browser.click(label).await;
        sign_in(&browser).await;
        browser.sees("Nothing was changed").await;
        for _ in 0..3 {
            assert_narrow(&browser).await;
            browser.back().await;
        }

        // The confirmation succeeds.
        browser.go(&url).await;
        browser.sees(&question).await;
        browser.click(label).await;
        crate::until("the next page", async || browser.evaluate("location.href").await != url).await;
        assert_narrow(&browser).await;
        browser.back().await;
        assert_narrow(&browser).await;
    }
    browser.close().await;
}
