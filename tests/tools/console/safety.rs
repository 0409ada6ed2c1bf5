//! Markup in every field, a missing token, a foreign origin, and the two restricted modes, in a browser.

use axum::Router;
use axum::response::Html;
use axum::routing::get;
use idem::{Delivery, Received};
use idem_console::Console;
use sqlx::Sqlite;

use crate::browser::{Browser, ENTER};
use crate::http::{Site, TOKEN};
use crate::store::{Store, event};

/// Ends an attribute or a text area, and opens an element. It has no space, so it is also a valid name.
const MARKUP: &str = "\"'></textarea></title><xmp/id=pwned>&lt;";

/// Puts `personal` into each key, payload, header and error, and `name` into each name. Returns the pages that only
/// read, and the questions.
async fn fill(store: &Store<Sqlite>, name: &'static str, personal: &str) -> [Vec<String>; 2] {
    let received = Received::new(serde_json::json!({ personal: personal }).to_string()).header(personal, personal);
    let error = format!("no account {personal}");
    store
        .letters
        .put(Delivery::of(name, personal), &received, &error)
        .await
        .unwrap();
    let uncertain = store.charge(name, personal, None).await;
    store.give_up(personal, personal.as_bytes(), &error).await;
    let stranded = store.charge(name, &format!("2{personal}"), Some(personal)).await;
    let mut tx = store.pool.begin().await.unwrap();
    for (topic, key) in [(name, personal), ("sent", &*format!("2{personal}"))] {
        let event = event(topic, key, personal).header("note", personal);
        idem::publish(&mut tx, event).await.unwrap();
    }
    tx.commit().await.unwrap();
    store.relay(name).await;
    let pages = format!(
        "/ /letters /letters/1 /letters/2 /effects /effects/{uncertain} /effects/{stranded} /outbox /outbox/1 \
         /outbox?state=sent /outbox/1?state=sent"
    );
    let questions = format!(
        "/letters/drop?all=1 /letters/replay?all=1 /effects/{uncertain}/settle?as=done /outbox/drop?all=1 \
         /outbox/resend?all=1"
    );
    [pages, questions].map(|paths| paths.split(' ').map(str::to_owned).collect())
}

/// The browser has to sign in first.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_console_resists_html_injection_and_cross_origin_requests_in_a_browser() {
    let store = Store::<Sqlite>::new().await;
    let [pages, questions] = fill(&store, MARKUP, MARKUP).await;
    let site = Site::of(Console::new(&store.pool).name(MARKUP)).await;
    let browser = Browser::open(&format!("{}/letters/1", site.origin)).await;
    signing_in_needs_the_right_token(&browser).await;
    markup_stays_text(&browser, &site, &[&pages[..], &questions].concat()).await;
    another_origin_changes_nothing(&browser, &site).await;
    let read_only = Site::of(Console::new(&store.pool).read_only()).await;
    nothing_can_be_changed(&browser, &read_only, &pages, &questions).await;
    assert_eq!(store.states().await, ["1 dead", "2 dead"]);
    assert_eq!(store.outbox.status().await.unwrap().dead, 1);
    assert_eq!([site.log(), read_only.log()].concat(), [""; 0]);
    browser.close().await;
}

async fn signing_in_needs_the_right_token(browser: &Browser) {
    browser.sees("Sign in").await;
    browser.enter("token", &format!("wrong{ENTER}")).await;
    browser.sees("That token is wrong").await;
    assert_eq!(
        browser.evaluate("document.body.innerText.includes('pwned')").await,
        false
    );
    browser.enter("token", &format!("{TOKEN}{ENTER}")).await;
    browser.sees("Dead letter #1").await;
}

async fn markup_stays_text(browser: &Browser, site: &Site, pages: &[String]) {
    let is_text = async |page: &str| {
        browser.sees(MARKUP).await;
        assert_eq!(
            browser.evaluate("document.querySelectorAll('xmp').length").await,
            0,
            "{page}"
        );
    };
    for page in pages
        .iter()
        .map(String::as_str)
        .chain(["/letters/1/correct", "/letters/2/correct"])
    {
        site.wait_for(page, "<main").await.has(200, &[]);
        browser.go(&format!("{}{page}", site.origin)).await;
        is_text(page).await;
    }
    assert_eq!(
        browser.evaluate("document.querySelector('textarea').value").await,
        MARKUP
    );
    browser.enter("payload", &format!("{MARKUP}!")).await;
    browser.click("Review the change").await;
    browser.sees("Your change").await;
    is_text("the difference").await;
    // The key survives being a link, and a link that has it as its filter.
    browser.click("Dead letter #2").await;
    browser.click_on("//dd/a[contains(@href, '/message')]").await;
    browser.sees("dead letter #2").await;
    is_text("the story").await;
    browser.go(&format!("{}/outbox/1", site.origin)).await;
    browser.click_on("//dd/a[contains(@href, 'key=')]").await;
    browser.sees("1 event").await;
    is_text("the filter").await;

    let download = site.get("/letters/2/payload").await;
    assert_eq!(
        (&*download.body, download.header("content-type")),
        (MARKUP, "application/octet-stream")
    );
    assert_eq!(
        download.header("content-disposition"),
        "attachment; filename=\"letter-2.bin\""
    );
}

/// Another port of the same host is the same site, so the browser does send the cookie.
async fn another_origin_changes_nothing(browser: &Browser, site: &Site) {
    let form = format!(
        "<form method=post action={}/outbox/retry><button>Win</button></form>",
        site.origin
    );
    let other = Site::serve(Router::new().route("/", get(Html(form)))).await;
    browser.go(&other.origin).await;
    browser.click("Win").await;
    browser.sees("This request did not come from the console").await;
}

async fn nothing_can_be_changed(browser: &Browser, site: &Site, pages: &[String], questions: &[String]) {
    const CONTROLS: &str = "document.querySelectorAll('[method=post], [formmethod], [type=checkbox], .danger').length";
    for page in pages {
        browser.go(&format!("{}{page}", site.origin)).await;
        browser.sees("read-only").await;
        assert_eq!(browser.evaluate(CONTROLS).await, 0, "{page}");
    }
    let others = ["/letters/1/correct", "/outbox/retry", "/loops"];
    for path in questions.iter().map(String::as_str).chain(others) {
        site.post(path, "count=2&as_of=9999999999999&dead=1")
            .await
            .has(403, &["read-only"]);
    }
}

#[tokio::test]
async fn with_hide_data_no_page_shows_message_data() {
    let store = Store::<Sqlite>::new().await;
    let pages = fill(&store, "mail", "classified").await.concat();
    let site = Site::of(Console::new(&store.pool).hide_data()).await;
    site.wait_for("/", "2 dead letters").await;
    site.wait_for("/", "id=\"doctor\"").await;
    for page in pages {
        let answer = site.get(&page).await;
        assert!(!answer.has(200, &[]).body.contains("classified"), "{page}: {answer:?}");
    }
    let page = site.get("/message?id=classified").await;
    assert_eq!(
        page.has(200, &["dead letter #1"]).body.matches("classified").count(),
        1,
        "{page:?}"
    );
    for page in ["/letters/1/payload", "/letters/1/correct", "/outbox/1/payload"] {
        site.get(page).await.has(403, &["hides payloads"]);
    }
}
