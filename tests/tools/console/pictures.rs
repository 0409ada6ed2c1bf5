//! Takes the guide's pictures of the console from the example `shop`. `CONTRIBUTING.md` has the command.

use std::process::Command;
use std::time::Duration;

use idem_tests::examples::{Process, build};
use tokio::task::block_in_place;

use crate::browser::Browser;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes minutes, and only saves pictures"]
async fn takes_the_guides_pictures() {
    let mut command = Command::new(build("shop"));
    command
        .env("ADMIN", "127.0.0.1:0")
        .env("HOSTNAME", "shop-1")
        .env_remove("BROKER_URL");
    let mut shop = Process::start(&mut command, "shop");
    let greeting = block_in_place(|| shop.wait_for("its link", |line| line.contains("/console")).to_owned());
    let link = greeting.split(' ').find(|word| word.starts_with("http")).unwrap();
    let browser = Browser::open(link).await;

    // Let the charts get a few bars.
    tokio::time::sleep(Duration::from_mins(3)).await;
    browser.sees("Needs attention").await;
    browser.photograph("console").await;
    browser.click_on("//div[@class='handler']/a[. = 'billing']").await;
    browser.sees("Last errors").await;
    browser.photograph("handler").await;
    browser.close().await;
}
