//! Takes the guide's pictures of the console from the example `shop`. `CONTRIBUTING.md` has the command.

use std::process::Command;
use std::time::Duration;

use idem_tests::examples::{Process, build};
use tokio::task::block_in_place;

use crate::browser::Browser;

/// The time that the console's charts cover.
const CHART_PERIOD: Duration = Duration::from_mins(30);
const WIDTH: u32 = 1200;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes half an hour, and only saves pictures"]
async fn takes_the_guides_pictures() {
    let mut command = Command::new(build("shop"));
    command
        .env("ADMIN", "127.0.0.1:0")
        .env("HOSTNAME", "shop-1")
        .env_remove("BROKER_URL");
    let mut shop = Process::start(&mut command, "shop");
    let greeting = block_in_place(|| shop.wait_for("its link", |line| line.contains("/console")).to_owned());
    let link = greeting.split(' ').find(|word| word.starts_with("http")).unwrap();

    // Let the shop run until it has filled the charts. The extra minute moves its first burst of orders out of them.
    tokio::time::sleep(CHART_PERIOD + Duration::from_mins(1)).await;

    let browser = Browser::open(link).await;
    browser.sees("Needs attention").await;
    photograph_whole_page(&browser, "console").await;
    browser.click_on("//div[@class='handler']/a[. = 'billing']").await;
    browser.sees("Last errors").await;
    photograph_whole_page(&browser, "handler").await;
    browser.close().await;
}

/// Makes the window as tall as the page, so that the picture cuts nothing off and has no scroll bar.
async fn photograph_whole_page(browser: &Browser, name: &str) {
    // Shrink the window first, because a page always reports at least the window's height.
    browser.resize(WIDTH, 600).await;
    let height = "document.documentElement.scrollHeight + window.outerHeight - window.innerHeight";
    let height = browser.evaluate(height).await.as_u64().unwrap();
    browser.resize(WIDTH, u32::try_from(height).unwrap()).await;

    // Hide the scroll bar too, because the page refreshes itself, and may have grown meanwhile.
    let hide_scroll_bar = "document.documentElement.style.overflow = 'hidden'";
    browser.evaluate(hide_scroll_bar).await;
    browser.photograph(name).await;
}
