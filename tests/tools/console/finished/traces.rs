//! One timeline has the finished, waiting and dead messages of an ordering key.

use std::time::{Duration, SystemTime};

use idem::prelude::*;
use idem_console::Console;

use super::shop::{Shop, has};
use crate::http::Site;

#[tokio::test]
async fn p16_both_tools_show_what_has_happened_to_an_order() {
    let shop = Shop::new().await;
    shop.run(shop.service(), async || {
        shop.finish("paid", ["4711/paid", "4712/paid"], "<b>Elm St").await;
        shop.finish("paid", ["4711/moved"], "nowhere").await;
    })
    .await;
    shop.send("stocked", ["4711/stocked"], "").await;
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    let timer = Event::new("timeout", &()).key("4711").not_before(tomorrow);
    let mut tx = idem::begin(&shop.pool).await.unwrap();
    Inbox::new(&shop.pool, "shop")
        .send(&mut tx, "deadline", timer)
        .await
        .unwrap();
    tx.commit().await.unwrap();

    let trace = shop.json("trace 4711").await;
    let steps = trace["steps"].as_array().unwrap().iter();
    let steps = steps.filter(|step| step["kind"] != "first_failure");
    let steps = steps.map(|step| format!("{} {} {}", step["message"], step["kind"], step["handler"]).replace('"', ""));
    let mut steps: Vec<String> = steps.collect();
    // The steps of one message may be in the same millisecond.
    steps[1..3].sort();
    steps[4..6].sort();
    let expected = [
        "4711/paid sent null",
        "4711/paid processed books",
        "4711/paid processed shipping",
        "4711/moved sent null",
        "4711/moved letter shipping",
        "4711/moved processed books",
        "4711/stocked waiting null",
        "deadline waiting null",
    ];
    assert_eq!(steps, expected);
    has(
        &shop.idem("trace 4711/paid").await.stdout,
        &["paid was sent to shop", "processed paid"],
    );
    shop.idem("trace 47").await.fails(1, &["nothing is stored"]);

    let page = shop.console().await.get("/message?id=4711").await;
    page.has(
        200,
        &[
            "&lt;b&gt;Elm St",
            "dead letter #1",
            "4711/stocked",
            "deadline",
            "Rerun…",
        ],
    );
    assert!(!page.body.contains("4712"), "{page:?}");

    let hidden = Site::of(Console::new(&shop.pool).hide_data()).await;
    let page = hidden.get("/message?id=4711").await;
    for data in ["Elm St", "4711/"] {
        assert!(!page.has(200, &["processed"]).body.contains(data), "{page:?}");
    }
}
