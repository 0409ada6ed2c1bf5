//! A real Prometheus scrapes the exporter's output, and runs every query in the folder `monitoring`.
//!
//! The workload runs five times. After each round, the exporter's page is stamped one minute later than the one before,
//! so rates are exact however long the rounds really take.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{BufRead, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant, UNIX_EPOCH};

use idem_consume::inbox::{Acceptance, Inbox, Rejection, Webhook};
use idem_tests::own::Prometheus;
use serde_json::Value;
use tower::ServiceExt as _;

use crate::postgres::events::set_up;
use crate::settings::{REFERENCE, read};
use crate::workload::{self, Bounds, Round};

#[tokio::test]
async fn the_documented_queries_dashboard_and_alerts_work_in_prometheus() {
    let (watch, _fixture, pool) = set_up().await;
    sqlx::raw_sql(workload::TABLES).execute(&pool).await.unwrap();
    let mut rounds = Vec::new();
    let mut pages = Vec::new();
    let started = Instant::now();
    let is_stalled = || watch.count("idem_background_stalled", "replayer") == 1;
    let _replayer = workload::stall_a_loop(&pool, is_stalled).await;
    for number in 0..5 {
        send_webhooks(&pool).await;
        rounds.push(Box::pin(workload::round(&pool, number)).await);
        idem::operator::measure(&pool).await.unwrap();
        pages.push(watch.exporter.render() + &of_a_loop(number));
    }
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1;
    let prometheus = Prometheus::start(serve(stamped(&pages, now)), &read("monitoring/alerts.yml"));
    check_reference(&prometheus, now, &rounds, started.elapsed());
    check_dashboard(&prometheus, now);
    check_alerts(&prometheus, now);
    check_alerts_of_webhooks(&prometheus, now);
}

#[test]
fn failing_deliveries_raise_no_alert_if_they_are_few_or_wait_for_something_else() {
    // A consumer, its successes and failures in a minute, and how many of those failures get a verdict for this reason.
    let consumers = [
        ("broken", 10, 5, 0, "outage"),
        ("half-broken", 10, 10, 5, "outage"),
        ("busy", 1000, 5, 0, "outage"),
        ("quiet", 2, 1, 0, "outage"),
        ("waiting", 10, 5, 5, "outage"),
        ("colliding", 10, 5, 5, "in_flight"),
    ];
    let page = |minute: u64| {
        let mut page = String::new();
        for (consumer, successes, failures, verdicts, reason) in consumers {
            for (metric, label, value, count) in [
                ("deliveries", "outcome", "processed", successes),
                ("deliveries", "outcome", "failed", failures),
                ("verdicts", "reason", reason, verdicts),
            ] {
                let labels = format!(r#"consumer="{consumer}",{label}="{value}""#);
                writeln!(page, "idem_{metric}_total{{{labels}}} {}", count * minute).unwrap();
            }
        }
        page
    };
    let pages: Vec<_> = (1..=5).map(page).collect();
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1;
    let prometheus = Prometheus::start(serve(stamped(&pages, now)), &read("monitoring/alerts.yml"));

    let loaded = prometheus.get("rules");
    let rule = &loaded["groups"][0]["rules"][0];
    assert_eq!(rule["name"], "IdemDeliveriesFailing");
    assert_is(
        &ask(&prometheus, rule["query"].as_str().unwrap(), now),
        &[("broken shop", 1.0 / 3.0), ("half-broken shop", 0.5)],
    );
}

/// Each route gets requests that end as its path says, in that order.
async fn send_webhooks(pool: &sqlx::PgPool) {
    let inbox = Inbox::new(pool, "hooks");
    for path in ["/wrong", "/wrong-right", "/right-wrong", "/unreadable-right"] {
        let webhook = Webhook::from_fn(async |request| match &request.body()[..] {
            b"right" => Ok(Acceptance::new([])),
            b"wrong" => Err(Rejection::Unauthorized("the signature is wrong")),
            _ => Err(Rejection::malformed("there is no id")),
        });
        let app = axum::Router::new().route(path, inbox.webhook(webhook));
        for body in path[1..].split('-') {
            let request = axum::http::Request::post(path).body(body.to_owned()).unwrap();
            app.clone().oneshot(request).await.unwrap();
        }
    }
}

fn check_alerts_of_webhooks(prometheus: &Prometheus, now: u64) {
    let loaded = prometheus.get("rules");
    let rules = loaded["groups"][0]["rules"].as_array().unwrap();
    for (name, expected) in [
        ("IdemWebhooksRefused", "shop /right-wrong, shop /wrong"),
        ("IdemWebhooksUnreadable", "shop /unreadable-right"),
    ] {
        let rule = rules.iter().find(|rule| rule["name"] == name).unwrap();
        let active = [now, now + 7200].map(|time| {
            let answer = ask(prometheus, rule["query"].as_str().unwrap(), time);
            answer.into_keys().collect::<Vec<_>>().join(", ")
        });
        assert_eq!(active, [expected, ""], "{name}");
    }
}

/// The workload has no consumer's loop, so these stand in for the series that the alerts use. The suite `consumers`
/// compares the names with those of the real loop, and the suite `shop` tries the newer alerts on a real service.
fn of_a_loop(losses: u64) -> String {
    let series = [("stalled", 1, 0), ("losses_total", losses, 0)].map(|(name, billing, shipping)| {
        let name = format!("idem_consumer_{name}");
        format!("{name}{{consumer=\"billing\"}} {billing}\n{name}{{consumer=\"shipping\"}} {shipping}\n")
    });
    series.concat()
}

/// The first page lies just inside the last five minutes.
fn stamped(pages: &[String], now: u64) -> String {
    let mut all = String::new();
    for (minute, page) in (0..).zip(pages) {
        for line in page.lines() {
            if line.is_empty() || line.starts_with('#') {
                writeln!(all, "{line}").unwrap();
            } else {
                writeln!(all, "{line} {}", (now - 300 + minute * 60) * 1000 + 1).unwrap();
            }
        }
    }
    all
}

fn serve(page: String) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = BufReader::new(&stream).lines().map_while(Result::ok);
            request.take_while(|line| !line.is_empty()).for_each(drop);
            let head = "HTTP/1.0 200 OK\r\nContent-Type: text/plain; version=0.0.4";
            write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{page}", page.len()).ok();
        }
    });
    address
}

/// The value of each series, by its label values in the order of their names.
type Answer = BTreeMap<String, f64>;

fn ask(prometheus: &Prometheus, query: &str, time: u64) -> Answer {
    let result = prometheus.query(query, time);
    let series = result.as_array().unwrap().iter().map(|series| {
        let labels = series["metric"].as_object().unwrap().values();
        let labels: Vec<_> = labels.filter_map(Value::as_str).collect();
        (labels.join(" "), series["value"][1].as_str().unwrap().parse().unwrap())
    });
    series.collect()
}

/// The margin covers rounding, and the millisecond that Prometheus extrapolates.
#[track_caller]
fn assert_within(value: f64, [least, most]: Bounds) {
    assert!(
        (least * 0.99999..=most * 1.00001).contains(&value),
        "{value} is not within {least} to {most}"
    );
}

#[track_caller]
fn assert_is(answer: &Answer, expected: &[(&str, f64)]) {
    assert!(
        answer.keys().eq(expected.iter().map(|(labels, _)| labels)),
        "{answer:?}"
    );
    for &(labels, value) in expected {
        assert_within(answer[labels], [value, value]);
    }
}

fn check_reference(prometheus: &Prometheus, now: u64, rounds: &[Round], elapsed: Duration) {
    const ONCE: f64 = 1.0 / 60.0;
    let reference = read(REFERENCE);
    let queries = reference
        .split("```promql")
        .skip(1)
        .filter_map(|block| block.split("```").next());
    let answers: Vec<_> = queries.map(|query| ask(prometheus, query, now)).collect();
    let [
        duplicates,
        collisions,
        wait,
        phases,
        failures,
        retries,
        batches,
        attempts,
        verdicts,
        stored,
        kept,
        groups,
        replays,
        expired,
        calls,
        oldest,
        age,
        sends,
        stuck,
        outages,
        loops,
        without_relay,
        failed_runs,
        stalled,
        lag,
        pace,
    ] = answers.try_into().expect("each query has its assertion");
    assert_is(&duplicates, &[("billing", 6.0 / 16.0)]);
    assert_is(&collisions, &[("billing", ONCE)]);
    assert_is(
        &failures,
        &[
            ("billing body false", ONCE),
            ("billing body true", 2.0 * ONCE),
            ("billing in_flight true", ONCE),
            ("billing invalid_key false", ONCE),
            ("shipping body true", 2.0 * ONCE),
        ],
    );
    assert_is(&retries, &[("_OTHER delivery", ONCE), ("billing delivery", 2.0 * ONCE)]);
    assert_is(&batches, &[("billing", 3.0)]);
    assert_is(&attempts, &[("shipping failed", ONCE)]);
    assert_is(
        &verdicts,
        &[
            ("shipping given_up acknowledge", ONCE),
            ("shipping outage redeliver", ONCE),
        ],
    );
    assert_is(&stored, &[("shipping exhausted", ONCE), ("shipping put", 2.0 * ONCE)]);
    assert_is(
        &kept,
        &[
            ("shipping dead", 6.0),
            ("shipping replay", 0.0),
            ("shipping waiting", 0.0),
        ],
    );
    assert_is(&groups, &[("shipping", 2.0 * ONCE)]);
    assert_is(&replays, &[("shipping done", ONCE)]);
    assert_is(&expired, &[("shipping", ONCE)]);
    assert_is(&calls, &[("mail call done", ONCE)]);
    assert_is(
        &sends,
        &[("confirmed", 2.0 * ONCE), ("given_up", ONCE), ("refused", ONCE)],
    );
    assert_is(&stuck, &[("shop dead", 5.0), ("shop refused", 5.0)]);
    for waited in [oldest, age] {
        assert_within(waited["shop"], [600.0, 601.0 + elapsed.as_secs_f64()]);
    }
    assert_is(&outages, &[("shipping", 1.0)]);
    assert_is(&loops, &[("shop pruner", 0.0), ("shop replayer", 1.0)]);
    // The workload flushes its outbox, but never starts a relay's loop.
    assert_is(&without_relay, &[("shop", 1.0)]);
    assert_is(&failed_runs, &[("shop pruner", ONCE), ("shop replayer", 0.0)]);
    assert_is(&stalled, &[("shop pruner", 0.0), ("shop replayer", 1.0)]);
    assert_is(&pace, &[("shop", 12.0 * ONCE)]);

    // A rate covers what happened after the first page.
    let mean = |of: fn(&Round) -> Bounds| [0, 1].map(|end| rounds[1..].iter().map(|round| of(round)[end] / 4.0).sum());
    assert_within(wait["billing"], mean(|round| round.in_flight));
    assert_within(phases["mail claim"], mean(|round| round.claim));
    assert_within(phases["mail body"], mean(|round| round.body));
    assert_within(phases["mail commit"], mean(|round| round.commit));
    let [most, least] = rounds[4]
        .pruned
        .map(|time| Duration::from_secs(now).as_secs_f64() - time);
    assert_within(lag["shop"], [least, most]);
}

/// Every panel has data, and every metric has a panel.
fn check_dashboard(prometheus: &Prometheus, now: u64) {
    let text = read("monitoring/dashboard.json");
    let dashboard: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(dashboard["templating"]["list"][0]["name"], "datasource");
    for panel in dashboard["panels"].as_array().unwrap() {
        assert_eq!(panel["datasource"]["uid"], "${datasource}");
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "5m");
            let answer = ask(prometheus, &query, now);
            // The workload has no loop. The suite `consumers` compares these queries with the loop's metrics.
            let is_of_loop =
                query.contains("idem_consumer_") && !query.contains("_stalled") && !query.contains("_losses");
            // Nor has it a group. The suite `coalescing` checks the series that these queries name.
            let is_elsewhere = is_of_loop || query.contains("idem_group_");
            assert!(
                answer.is_empty() == is_elsewhere && answer.values().all(|value| value.is_finite()),
                "{query}: {answer:?}"
            );
        }
    }
    for metric in idem::observe::METRICS {
        assert!(text.contains(&metric.name.replace('.', "_")), "{}", metric.name);
    }
}

/// Each condition holds for the troubled consumers only, and changes as it should after two quiet hours.
fn check_alerts(prometheus: &Prometheus, now: u64) {
    let permanent = "billing body shop, billing invalid_key shop";
    let expected = [
        ("IdemDeliveriesFailing", ["", "billing shop, shipping shop", ""]),
        ("IdemPermanentFailure", [permanent, permanent, ""]),
        ("IdemManyDuplicates", ["", "billing shop", ""]),
        ("IdemWorkersCollide", ["", "billing shop", ""]),
        ("IdemPrunerBehind", ["", "", "shop"]),
        ("IdemClaimsRefused", ["shop", "shop", "shop"]),
        ("IdemNewDeadLetter", ["shipping shop", "shipping shop", ""]),
        ("IdemDeadLettersRemain", ["shipping shop dead"; 3]),
        ("IdemOutage", ["shipping shop"; 3]),
        ("IdemOutboxBehind", ["shop"; 3]),
        ("IdemOutboxDeadLetters", ["shop"; 3]),
        ("IdemBackgroundFailing", ["", "shop pruner", ""]),
        ("IdemBackgroundStopped", ["shop pruner"; 3]),
        ("IdemBackgroundStalled", ["shop replayer"; 3]),
        ("IdemConsumerStalled", ["billing shop"; 3]),
    ];
    // The server answers only once it has loaded its rules.
    let loaded = prometheus.get("rules");
    let rules = loaded["groups"][0]["rules"].as_array().unwrap();
    assert_eq!(rules[expected.len()]["name"], "IdemBrokerDroppedMessages");
    for (rule, (name, expected)) in rules.iter().zip(expected) {
        assert_eq!(rule["name"], name);
        // The first of these times sees only the first page.
        let active = [now - 299, now, now + 7200].map(|time| {
            let answer = ask(prometheus, rule["query"].as_str().unwrap(), time);
            answer.into_keys().collect::<Vec<_>>().join(", ")
        });
        assert_eq!(active, expected, "{name}");
    }
}
