//! Who is admitted, and which requests are refused.

use axum::Router;
use idem_console::{Access, Console, Error};
use sqlx::Sqlite;

use crate::http::{BEARER, Site, TOKEN};
use crate::store::Store;

#[tokio::test]
async fn the_token_is_exchanged_for_a_cookie_and_removed_from_the_url() {
    let store = Store::<Sqlite>::new().await;
    let site = Site::of(Console::new(&store.pool).name("secret-name")).await;
    for headers in [
        &[][..],
        &[("authorization", "Bearer wrong")],
        &[("cookie", "idem_console=1")],
    ] {
        for path in ["/", "/letters", "/letters/1/payload", "/nowhere", "/?token=wrong"] {
            let answer = site.send("GET", path, headers, "").await;
            assert!(!answer.has(401, &["Sign in"]).body.contains("secret-name"));
        }
    }
    let signed_in = site
        .send("GET", &format!("/letters?state=dead&token={TOKEN}"), &[], "")
        .await;
    assert_eq!(signed_in.header("location"), "/letters?state=dead");
    let (cookie, attributes) = signed_in.header("set-cookie").split_once("; ").unwrap();
    assert_eq!(attributes, "Path=/; HttpOnly; SameSite=Lax");
    assert!(!cookie.contains(TOKEN));
    let page = site.send("GET", "/letters", &[("cookie", cookie)], "").await;
    let policy = page.has(200, &["secret-name"]).header("content-security-policy");
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));
    let elsewhere = site
        .send("GET", &format!("//other.invalid/?token={TOKEN}"), &[], "")
        .await;
    assert_eq!(elsewhere.header("location"), "/other.invalid/");

    let own = ("origin", site.origin.as_str());
    let cookie = ("cookie", cookie);
    for foreign in [
        &[cookie][..],
        &[cookie, ("origin", "null")],
        &[cookie, ("origin", "http://127.0.0.1:1")],
        &[cookie, own, ("sec-fetch-site", "same-site")],
    ] {
        let answer = site.send("POST", "/outbox/retry", foreign, "").await;
        answer.has(403, &["did not come from the console"]);
    }
    site.send("POST", "/outbox/retry", &[own], "").await.has(401, &[]);
    site.get("/outbox/retry").await.has(404, &[]);
    assert_eq!(site.log(), [""; 0]);
    site.send("POST", "/outbox/retry", &[cookie, own], "all=1")
        .await
        .has(303, &[]);
}

#[tokio::test]
async fn requests_with_a_foreign_host_or_oversized_input_are_refused() {
    let store = Store::<Sqlite>::new().await;
    let site = Site::of(Console::new(&store.pool)).await;
    for (host, status) in [
        ("localhost:1", 200),
        ("[::1]:1", 200),
        ("[::1]", 200),
        ("localhost.invalid", 403),
    ] {
        site.send("GET", "/letters", &[BEARER, ("host", host)], "")
            .await
            .has(status, &[]);
    }
    site.get("/letters?limit=201").await.has(400, &["from 1 to 200"]);
    site.get("/letters?state=odd").await.has(400, &["must be one of"]);
    site.get("/letters/drop?ticked=1").await.has(400, &["at least one row"]);
    site.get(&format!("/letters/drop?{}", "id=1&".repeat(201)))
        .await
        .has(400, &["at most 200"]);
    site.get(&format!("/message?id={}", "x".repeat(2000)))
        .await
        .has(400, &["bytes"]);
    site.get(&format!("/?x={}", "x".repeat(17_000)))
        .await
        .has(414, &["16 KiB"]);
    site.get("/message?id=%00%ff%27").await.has(200, &["Nothing is stored"]);
    site.post("/letters/drop", &"x".repeat((2 << 20) + 1))
        .await
        .has(413, &["2048 KiB"]);
    site.post("/letters/drop", "").await.has(400, &["as_of"]);
}

#[tokio::test]
async fn a_nested_console_uses_the_apps_login_and_its_mount_path() {
    let store = Store::<Sqlite>::new().await;
    let access = Access::login(|request| Some(request.headers.get("x-user")?.to_str().ok()?.to_owned()));
    let console = Console::new(&store.pool).router(access.host("admin.invalid"));
    let router = Router::new().nest("/a", console.clone()).nest_service("/b/c", console);
    let site = Site::serve(router).await;
    let admitted = [("x-user", "on-call"), ("host", "admin.invalid:8443")];
    for (base, path) in [
        ("/a", ""),
        ("/a", "/letters"),
        ("/b/c", ""),
        ("/b/c", "/"),
        ("/b/c", "/outbox"),
    ] {
        let path = format!("{base}{path}");
        site.get(&path).await.has(403, &["Access denied"]);
        let links = [
            format!("href=\"{base}/effects\""),
            format!("href=\"{base}/assets/style.css\""),
        ];
        site.send("GET", &path, &admitted, "")
            .await
            .has(200, &[&links[0], &links[1]]);
    }
}

#[tokio::test]
async fn console_links_include_the_reverse_proxys_path_prefix() {
    let store = Store::<Sqlite>::new().await;
    let set = Site::of(Console::new(&store.pool).base_path("/ops/idem/").unwrap()).await;
    let told = Site::of(Console::new(&store.pool)).await;
    let prefix = ("x-forwarded-prefix", "/ops/idem");
    for (site, path) in [(&set, "/letters"), (&set, "/ops/idem/letters"), (&told, "/letters")] {
        let page = site.send("GET", path, &[BEARER, prefix], "").await;
        page.has(
            200,
            &[
                "No dead letters",
                "href=\"/ops/idem/\"",
                "href=\"/ops/idem/assets/style.css\"",
            ],
        );
        let signed_in = site.send("GET", &format!("{path}?token={TOKEN}"), &[prefix], "").await;
        assert_eq!(signed_in.header("location"), "/ops/idem/letters");
        assert!(signed_in.header("set-cookie").contains("; Path=/ops/idem;"));
    }
    set.get("/ops/idem").await.has(200, &["Overview"]);
    set.get("/ops/idem/assets/style.css").await.has(200, &[":root"]);
    for bad in [
        "//other.invalid",
        "https://other.invalid",
        "/a;Domain=x",
        "/\\other.invalid",
        "ops",
    ] {
        let headers = [BEARER, ("x-forwarded-prefix", bad)];
        assert!(
            !told
                .send("GET", "/", &headers, "")
                .await
                .has(400, &[])
                .body
                .contains(&format!("\"{bad}"))
        );
        assert!(matches!(Console::new(&store.pool).base_path(bad), Err(Error::BasePath)));
    }
    assert!(Console::new(&store.pool).base_path("/inbox").is_err());

    // Over plain HTTP, a browser sends only its origin, and the proxy has replaced the host.
    for (origin, public, status) in [
        ("http://localhost:1", "localhost:1", 303),
        ("http://localhost:2", "localhost:1", 403),
        ("http://other.invalid", "other.invalid", 403),
        ("null", "other.invalid", 403),
    ] {
        let headers = [BEARER, ("origin", origin), ("x-forwarded-host", public)];
        set.send("POST", "/outbox/retry", &headers, "all=1")
            .await
            .has(status, &[]);
    }
    let random = Site::serve(Console::new(&store.pool).router(Access::random_token().unwrap())).await;
    random
        .send("GET", "/", &[prefix], "")
        .await
        .has(401, &["no other replica knows", "idem console", "Access::link"]);
}

#[test]
fn a_non_loopback_address_requires_an_explicitly_set_token() {
    let own = "127.0.0.1:1".parse().unwrap();
    let any = "0.0.0.0:1".parse().unwrap();
    let [one, other] = [(); 2].map(|()| Access::random_token().unwrap());
    assert_ne!(one.link(own, "").unwrap(), other.link(own, "").unwrap());
    for access in [one, Access::login(|_| None)] {
        assert!(matches!(access.link(any, ""), Err(Error::Exposed(_))));
    }
    assert_eq!(
        Access::token(TOKEN).unwrap().link(any, "").unwrap(),
        "http://0.0.0.0:1/"
    );
    assert!(matches!(Access::token("short"), Err(Error::Token)));
}

#[tokio::test]
async fn a_confirmation_that_needs_a_new_sign_in_leads_to_its_list_and_not_to_a_wider_question() {
    let store = Store::<Sqlite>::new().await;
    let site = Site::of(Console::new(&store.pool)).await;
    let own = [("origin", site.origin.as_str())];
    for (path, list) in [
        ("/letters/drop", "/letters"),
        ("/letters/replay", "/letters"),
        ("/inbox/drop", "/inbox"),
        ("/inbox/run", "/inbox"),
        ("/outbox/drop", "/outbox"),
        ("/outbox/resend", "/outbox"),
        ("/message/erase", "/"),
        ("/resume", "/"),
    ] {
        let target = format!("{list}?notice=unchanged");
        let action = format!("action=\"{target}\"");
        site.send("POST", path, &own, "id=1").await.has(401, &[&action]);
        site.send("POST", &target, &own, "token=wrong")
            .await
            .has(401, &[&action]);
        let signed_in = site.send("POST", &target, &own, &format!("token={TOKEN}")).await;
        assert_eq!(signed_in.header("location"), target);
        site.get(&target).await.has(200, &["Nothing was changed"]);
    }
}
