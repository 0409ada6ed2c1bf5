//! An operator clears a thousand letters of three kinds in a narrow terminal. `--nocapture` shows the screens.

use idem::{Delivery, Received};

use super::program::has;
use crate::db::Db;
use crate::run::Terminal;

/// Runs a command whose output has to fit the terminal, and says yes to `drop`.
fn screen(db: &Db, line: &str) -> String {
    let arguments: Vec<&str> = line.split(' ').collect();
    let mut terminal = Terminal::of_width(80, &arguments, &[("DATABASE_URL", &db.url), ("TERM", "dumb")]);
    if line.starts_with("dead drop") {
        terminal.wait_for("N] ");
        terminal.type_in("y\n");
    }
    let (code, screen) = terminal.end();
    println!("$ idem {line}\n{screen}");
    assert_eq!(code, 0);
    assert!(screen.lines().count() < 40);
    assert!(
        screen
            .lines()
            .all(|line| line.trim_end_matches(" y").chars().count() <= 80)
    );
    screen
}

fn letter(n: u32) -> (Delivery<'static>, Received, String) {
    let (consumer, error) = match n % 10 {
        0 => (
            "billing",
            format!("the payload cannot be decoded: missing field `amount` at line 1 column {n}"),
        ),
        1..=3 => ("billing", format!("account {n} is closed")),
        _ => (
            "mail",
            format!("the provider refused \"user{n}@example.org\": mailbox is full"),
        ),
    };
    let received = Received::new(format!(r#"{{"id":"evt-{n}"}}"#)).header("content-type", "application/json");
    (Delivery::of(consumer, format!("evt-{n}")), received.attempt(5), error)
}

#[tokio::test]
async fn a_thousand_dead_letters_are_grouped_by_their_three_errors() {
    let db = Db::postgres().await.with_letters();
    db.give_up_all((1..=1000).map(letter).collect()).await;
    has(&screen(&db, "status"), &["`idem dead groups`"]);
    let groups = screen(&db, "dead groups");
    has(&groups, &["1,000 dead letters in 3 groups", "account ? is closed"]);
    let [full, closed, broken] = [" 600 ", " 300 ", " 100 "].map(|letters| {
        let line = groups.lines().find(|line| line.contains(letters)).unwrap();
        line.split(' ').next().unwrap()
    });
    has(
        &screen(&db, "dead list"),
        &["30 of 1,000 dead letters; `--after 30`", "…"],
    );
    has(
        &screen(&db, &format!("dead list --group {broken} --after 970")),
        &["evt-1000", "3 of 100 dead letters; this is the last page"],
    );
    has(
        &screen(&db, "dead show 10"),
        &[
            "missing field `amount`",
            "content-type: application/json",
            r#"{"id":"evt-10"}"#,
        ],
    );
    has(&screen(&db, "show billing evt-10"), &["dead-lettered after 5 attempts"]);
    assert_eq!(db.line("dead drop --all --dry-run --json").json()["selected"], 1000);

    has(
        &screen(&db, &format!("dead replay --group {closed}")),
        &["marked 300 dead letters"],
    );
    has(
        &screen(&db, "dead groups --state replay"),
        &["300 dead letters in 1 group"],
    );
    assert_eq!(db.work().await.len(), 300);
    has(
        &screen(&db, &format!("dead drop --group {full}")),
        &["Drop 600 dead letters", "dropped 600 dead letters"],
    );
    has(&screen(&db, "dead archive --all --yes"), &["archived 100 dead letters"]);
    has(
        &screen(&db, "dead list"),
        &["no dead letters", "100 dead letters are archived"],
    );
    assert_eq!(
        db.number("SELECT count(*) FROM processed_messages WHERE result IS NULL")
            .await,
        300
    );
    assert_eq!(db.claims().await, 1000);
}
