//! Someone on call gets through a provider's outage in a browser, behind a load balancer with a prefix.
//!
//! With `IDEM_SCREENSHOTS=DIRECTORY`, the test saves each page.

use crate::balancer::PREFIX;
use crate::browser::{Browser, ENTER};
use crate::http::TOKEN;
use crate::postgres::balanced::{counts, send, start};
use crate::until;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn p20_an_operator_can_pause_a_handler_and_stop_a_replay_during_an_outage() {
    let (store, balancer) = start().await;
    send(&store, ("orders", "pay"), 0..200).await;
    until("the dead letters", async || counts(&store).await == [200, 0, 0]).await;
    store.execute("UPDATE provider SET status = 503").await;
    send(&store, ("orders", "pay"), 200..230).await;

    let browser = Browser::open(&format!("{}{PREFIX}/", balancer.site.origin)).await;
    browser.enter("token", &format!("{TOKEN}{ENTER}")).await;
    for text in [
        "An outage is delaying 30 messages",
        "provider answered HTTP 503",
        "3 running",
    ] {
        browser.sees(text).await;
    }
    assert_eq!(
        browser.evaluate("document.styleSheets[0].cssRules.length > 0").await,
        true
    );
    browser.photograph("outage").await;

    browser
        .click_on("//div[@class='handler'][contains(., 'payments')]//a[. = 'Pause']")
        .await;
    browser.sees("Pause payments?").await;
    browser.photograph("question").await;
    browser.enter("why", &format!("the provider is down{ENTER}")).await;
    browser.sees("Reason: the provider is down").await;
    for _ in 0..3 {
        balancer
            .site
            .get(&format!("{PREFIX}/"))
            .await
            .has(200, &["was paused by token"]);
    }
    browser.photograph("paused").await;
    browser.click("Inbox").await;
    browser.sees("30 messages").await;
    browser.photograph("inbox").await;
    browser.click("pay-200").await;
    browser.sees("Waiting in the inbox").await;
    browser.photograph("message").await;

    browser.click("Overview").await;
    browser.click("Resume").await;
    let is_resumed = async || {
        !balancer
            .site
            .get(&format!("{PREFIX}/"))
            .await
            .body
            .contains("was paused by")
    };
    until("the pause to end", is_resumed).await;
    store.execute("UPDATE provider SET status = 200").await;
    until("the payments", async || counts(&store).await == [200, 0, 30]).await;

    browser.click("Review dead letters").await;
    browser.click("Replay all that match").await;
    browser.sees("Replay 200 dead letters?").await;
    browser.enter("rate", &format!("1{ENTER}")).await;
    until("two replays", async || counts(&store).await[2] >= 32).await;
    browser.sees("Still marked").await;
    browser.photograph("replaying").await;
    // This page replaces its button every second, so finding it and pressing it have to be one step.
    browser
        .evaluate("document.querySelector('form[action$=stop] button').click()")
        .await;
    browser.sees("Replay stopped").await;
    browser.photograph("stopped").await;
    let [dead, marked, paid] = counts(&store).await;
    assert_eq!((marked, dead + paid), (0, 230));
    browser.sees(&format!("Unmarked\n{dead}")).await;
    browser.sees(&format!("{} of 200 dead letters", paid - 30)).await;
    browser.close().await;
}
