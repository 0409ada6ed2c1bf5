//! A service retries unmarked errors.

use std::time::Duration;

use idem::{DeadLetters, Policy, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::MessageId;
use idem_tests::consuming::until;

use super::Db;
use super::batches::book_all;
use super::world::{Fault, Running, World, book, mail, numbered};

const ORPHAN: Fault = Fault::Needs("INSERT INTO children VALUES (1)");

async fn create_family(world: &World) {
    world.execute("CREATE TABLE parents (id integer PRIMARY KEY)").await;
    world
        .execute("CREATE TABLE children (id integer, FOREIGN KEY (id) REFERENCES parents (id))")
        .await;
}

fn with_delay(delay: Duration) -> Policy {
    Policy::patient().backoff(delay, delay)
}

#[tokio::test]
async fn p15_a_batch_is_split_and_only_its_bad_message_uses_all_attempts() {
    for world in World::both().await {
        create_family(&world).await;
        world.script.fail("book m3", ORPHAN);
        world.script.fail("mail", Fault::Permanent);
        world.send("book", numbered("m", 10)).await;
        world.send("mail", ["refused"]).await;
        let service = world.short_form().policy(&with_delay(Duration::from_millis(10)));
        let running = Running::start(service.on("book", book_all).on("mail", mail));
        world.until_applied("book", 9).await;
        until("both dead letters", async || world.letters().await.len() == 2).await;
        running.stop().await;

        let letters = DeadLetters::new(&world.pool)
            .list(&idem::failures::Filter::all(), 9)
            .await
            .unwrap();
        let mut attempts: Vec<_> = letters
            .iter()
            .map(|letter| (&*letter.consumer, letter.attempts))
            .collect();
        attempts.sort_unstable();
        assert_eq!(attempts, [("batches", 5), ("mails", 1)]);
    }
}

#[tokio::test]
async fn p19_other_handlers_pass_a_violated_foreign_key_and_its_own_handler_only_if_it_may_overtake() {
    for (waiting, expected) in [(Waiting::new(), 0), (Waiting::new().overtake_missing_rows(), 1)] {
        let world = World::new().await;
        create_family(&world).await;
        world.script.fail("book k/child", ORPHAN);
        let routes = world.consumer(waiting).policy(&with_delay(Duration::from_hours(1)));
        let running = Running::start(world.service(routes.on("book", book).on("mail", mail)));
        world.send("book", ["k/child", "k/parent"]).await;
        world.send("mail", ["k/parent-mail"]).await;
        world.until_applied("mail", 1).await;
        world.until_applied("book", expected).await;
        running.stop().await;
        assert_eq!(world.applied("book").await.len(), expected);
        assert_eq!(world.letters().await, [""; 0]);
    }
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Hiding(#[from] idem::Error);

#[idempotent(key = "id.0.trim_matches('x')", consumer = "empty-keys")]
async fn with_empty_key(_: &mut Tx<'_, Db>, id: MessageId) -> Result<(), Hiding> {
    Ok(())
}

#[tokio::test]
async fn p15_an_invalid_key_is_given_up_at_once_even_behind_a_transparent_error() {
    let world = World::new().await;
    world.send("paid", ["x"]).await;
    let service = world.short_form().policy(&with_delay(Duration::from_hours(1)));
    let running = Running::start(service.on("paid", with_empty_key));
    until("the dead letter", async || world.letters().await.len() == 1).await;
    running.stop().await;
    assert!(world.letters().await[0].contains("empty"));
}

#[super::only_on(mysql)]
#[tokio::test]
async fn p2_an_unmarked_error_is_not_retried_if_the_rollback_has_left_a_write() {
    let world = World::new().await;
    create_family(&world).await;
    world.execute("CREATE TABLE audit (id integer) ENGINE = MyISAM").await;
    let procedure = "CREATE PROCEDURE audited() BEGIN INSERT INTO audit VALUES (1); SIGNAL SQLSTATE '45000'; END";
    world.execute(procedure).await;
    world.script.fail("book kept", Fault::Needs("CALL audited()"));
    world.script.fail("book undone", ORPHAN);
    let service = world.short_form().policy(&with_delay(Duration::from_millis(10)));
    let running = Running::start(service.on("book", book));
    for (id, letters) in [("kept", 1), ("undone", 2)] {
        world.send("book", [id]).await;
        until("the dead letter", async || world.letters().await.len() == letters).await;
    }
    running.stop().await;

    let written = sqlx::query_scalar("SELECT count(*) FROM audit");
    let written: i64 = written.fetch_one(&world.pool).await.unwrap();
    // MySQL 9.5 and later enforce GTID consistency by default, and then refuse such a write beside the claim.
    let enforced = sqlx::raw_sql("SHOW VARIABLES WHERE variable_name = 'enforce_gtid_consistency' AND value = 'ON'");
    if enforced.fetch_all(&world.pool).await.unwrap().is_empty() {
        assert_eq!((written, world.script.count("book kept")), (1, 1));
    } else {
        assert_eq!(written, 0);
        assert!(world.letters().await[0].contains("GTID consistency"));
    }
    assert_eq!(world.script.count("book undone"), 5);
}

#[super::only_on(mysql)]
#[tokio::test]
async fn p15_the_dead_letter_says_that_a_write_to_a_memory_table_has_prevented_its_retries() {
    let world = World::new().await;
    let procedure = "CREATE PROCEDURE summed() BEGIN \
        CREATE TEMPORARY TABLE IF NOT EXISTS sums (id integer) ENGINE = MEMORY; \
        INSERT INTO sums VALUES (1); SIGNAL SQLSTATE '45000'; END";
    world.execute(procedure).await;
    world.script.fail("book", Fault::Needs("CALL summed()"));
    let running = Running::start(world.short_form().on("book", book));
    world.send("book", ["a"]).await;
    until("the dead letter", async || world.letters().await.len() == 1).await;
    running.stop().await;

    let letter = &world.letters().await[0];
    for words in ["not retried", "MEMORY", "temporary", "InnoDB", "`Marked::transient`"] {
        assert!(letter.contains(words), "{letter}");
    }
}
