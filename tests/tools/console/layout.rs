//! Where things are on the console's pages.

use idem_console::Console;
use sqlx::Postgres;

use crate::browser::Browser;
use crate::http::{Site, TOKEN};
use crate::store::Store;

#[tokio::test(flavor = "multi_thread")]
async fn charts_have_a_scale_and_line_up_beside_failures_and_a_group_can_be_replayed_on_a_phone() {
    let store = Store::<Postgres>::new().await;
    for number in 0..120 {
        store.give_up(&number.to_string(), b"{}", "declined").await;
    }
    let claim = "INSERT INTO processed_messages (consumer, message_id) VALUES ('mail', 'a')";
    store.execute(claim).await;
    let site = Site::of(Console::new(&store.pool)).await;
    let browser = Browser::open(&format!("{}/", site.origin)).await;
    browser
        .enter("token", &format!("{TOKEN}{}", crate::browser::ENTER))
        .await;

    for width in [1200, 390] {
        browser.resize(width, 900).await;
        browser.sees("up to 1 a minute").await;
        let edges = "new Set([...document.querySelectorAll('.rate .chart')].map(chart => chart.getBoundingClientRect().right)).size";
        assert_eq!(browser.evaluate(edges).await, 1, "{width}");
    }
    browser.go(&format!("{}/letters", site.origin)).await;
    assert_eq!(
        browser
            .evaluate("document.querySelector('.group .button').checkVisibility()")
            .await,
        true
    );
    assert_eq!(
        browser
            .evaluate("document.documentElement.scrollWidth <= innerWidth")
            .await,
        true
    );
    browser.close().await;
}
