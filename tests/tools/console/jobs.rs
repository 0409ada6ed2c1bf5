//! Replays and drops as jobs in the database: stopping them, and the death of their process.

use idem::error::Marked;
use idem::failures::{Filter, State};
use idem::operator::{Actions, LetterAction};
use idem::{DeadLetters, Pruner, Received, Tx, idempotent};
use idem_console::Console;
use serde_json::json;

use super::Db;
use crate::fronts::has;
use crate::http::Site;
use crate::store::Store;

const REPLAY: LetterAction = LetterAction::Replay(None);

/// A store with this many letters, and the job 1 on all of them, which has not run.
async fn planned(action: LetterAction, letters: u32) -> (Store<Db>, Actions<Db>) {
    let store = Store::<Db>::new().await;
    let rows: Vec<String> = (0..letters)
        .map(|_| "('mail', 'dead', 1, 1, 'group')".to_owned())
        .collect();
    let insert = "INSERT INTO idem_dead_letters (consumer, state, first_at, last_at, error_group) VALUES";
    store.execute(&format!("{insert} {}", rows.join(", "))).await;
    let actions = Actions::new(&store.pool, "a script");
    let plan = actions.plan_letters(action, &Filter::all(), usize::MAX).await.unwrap();
    assert_eq!(actions.start_job(&plan).await.unwrap().job, Some(1));
    (store, actions)
}

async fn count(store: &Store<Db>, state: State) -> u64 {
    store.letters.count(&Filter::all().state(state)).await.unwrap()
}

#[tokio::test]
async fn another_process_can_stop_a_job_between_two_steps() {
    for (action, letters, dead, figures) in [
        (REPLAY, 1200, 1200, "0 replayed, 500 unmarked, 700 not reached"),
        (LetterAction::Drop, 5, 4, "1 dropped, 4 not reached"),
    ] {
        let (store, actions) = planned(action, letters).await;
        let stop = |_: &[_]| has(&store.idem("dead stop 1").done(), &["stopped by on-call", figures]);
        actions.run_job(1, stop).await.unwrap();
        assert_eq!(
            [count(&store, State::Dead).await, count(&store, State::Replay).await],
            [dead, 0]
        );
        store.idem("dead continue 1").fails(1, &["job 1 was stopped"]);
        has(&store.idem("dead jobs").done(), &["no replay or drop is in progress"]);
        store
            .idem("dead stop 2")
            .fails(1, &["there is no job 2", "idem dead jobs"]);
    }
}

#[tokio::test]
async fn a_job_can_be_continued_after_its_process_dies() {
    let (store, actions) = planned(LetterAction::Drop, 4).await;
    let dies = async move { actions.run_job(1, |_| panic!("the process dies after one step")).await };
    assert!(tokio::spawn(dies).await.unwrap_err().is_panic());
    let site = Site::of(Console::new(&store.pool)).await;
    store.execute("UPDATE idem_jobs SET seen_at = seen_at - 16000").await;
    site.get("/letters").await.has(200, &["Drop #1</a> was interrupted"]);
    site.get("/letters/jobs/1")
        .await
        .has(200, &["Drop interrupted", "1 of 4 dead letters", ">Continue<"]);
    site.wait_for("/", "Job 1 was interrupted").await;
    has(&store.idem("dead jobs").done(), &["idem dead continue 1"]);

    store.letters.replay_corrected(3, b"[]").await.unwrap();
    store.give_up("late", b"{}", "no account").await;
    site.post("/letters/jobs/1/continue", "").await.has(303, &[]);
    let page = site.wait_for("/letters/jobs/1", "Drop finished").await;
    page.has(200, &["<dt>Dropped</dt><dd>3</dd>", "because changed</dt><dd>1</dd>"]);
    assert_eq!(store.states().await, ["3 replay", "5 dead"]);

    Pruner::new(&store.pool).run_once().await.unwrap();
    site.get("/letters/jobs/1").await.has(200, &[]);
    store.execute("UPDATE idem_jobs SET seen_at = 1").await;
    Pruner::new(&store.pool).run_once().await.unwrap();
    site.get("/letters/jobs/1").await.has(404, &["There is no job 1"]);
    let rows = sqlx::query("SELECT 1 FROM idem_job_letters")
        .fetch_all(&store.pool)
        .await;
    assert_eq!(rows.unwrap().len(), 0);
}

#[tokio::test]
async fn a_frozen_process_does_not_resume_a_job_that_another_process_took_over() {
    let (store, actions) = planned(LetterAction::Drop, 3).await;
    let frozen = actions.run_job(1, |_| drop(store.idem("dead continue 1").done())).await;
    assert_eq!(frozen.unwrap().items.len(), 1);
    let job = &store.idem("dead jobs 1 --json").json()["jobs"][0];
    assert_eq!([&job["state"], &job["letters"]["done"]], [&json!("applied"), &json!(3)]);
}

#[tokio::test]
async fn stopping_a_replay_job_leaves_running_or_requeued_dead_letters_marked_for_replay() {
    let (store, actions) = planned(REPLAY, 5).await;
    actions.run_job(1, |_| {}).await.unwrap();
    has(&store.idem("dead replay 2").done(), &["idem dead stop 2"]);
    // Letter 3 has failed again, and a program has marked it. A replayer is at work on letter 4.
    store
        .execute("UPDATE idem_dead_letters SET last_at = 2 WHERE id = 3")
        .await;
    store
        .execute("UPDATE idem_dead_letters SET crashes = 1 WHERE id = 4")
        .await;
    let stopped = store.idem("dead stop 1");
    assert_eq!(stopped.code, 1, "{stopped:?}");
    has(&stopped.stdout, &["1 still marked, 2 unmarked"]);
    assert_eq!(
        store.states().await,
        ["1 dead", "2 replay", "3 replay", "4 replay", "5 dead"]
    );

    store
        .execute("UPDATE idem_dead_letters SET crashes = 0 WHERE id = 4")
        .await;
    has(&store.idem("dead stop 1").done(), &["3 unmarked"]);
    has(&store.idem("history").done(), &["stopped the replay of dead letter 4"]);
}

#[tokio::test]
async fn a_replay_job_does_not_count_dead_letters_changed_by_an_operator_as_failed() {
    let (store, actions) = planned(REPLAY, 6).await;
    actions.run_job(1, |_| {}).await.unwrap();
    let fail_again = "UPDATE idem_dead_letters SET state = 'dead', last_at = 2 WHERE id = 5";
    store.execute(fail_again).await;
    for (action, ids) in [
        (LetterAction::Drop, [1, 5]),
        (LetterAction::Archive, [2, 3]),
        (REPLAY, [4, 4]),
    ] {
        let filter = Filter::all().ids(ids);
        let plan = actions.plan_letters(action, &filter, 10).await.unwrap();
        actions.apply_letters(&plan, |_| {}).await.unwrap();
    }
    let site = Site::of(Console::new(&store.pool)).await;
    let figures = [
        "Failed again</dt><dd>1</dd>",
        "Dropped or archived instead</dt><dd>3</dd>",
    ];
    site.get("/letters/jobs/1").await.has(200, &figures);
    let letters = &store.idem("dead jobs 1 --json").json()["jobs"][0]["letters"];
    let counts = ["failed", "discarded", "spared", "marked"].map(|field| letters[field].as_u64().unwrap());
    assert_eq!(counts, [1, 3, 1, 1]);
}

#[idempotent(key = "account", version = "version", gapless, consumer = "balances", attempts = 3)]
async fn book(tx: &mut Tx<'_, Db>, account: &str, version: i64, is_fixed: bool) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(&mut **tx).await?;
    if is_fixed {
        Ok(())
    } else {
        Err(Marked::permanent("no account").into())
    }
}

#[tokio::test]
async fn a_dead_letter_waits_for_its_previous_version_again_after_its_replay_is_stopped() {
    let store = Store::<Db>::new().await;
    for version in [1, 2] {
        let received = Received::new(version.to_string());
        book(received.on(&store.pool), "a", version, false).await.unwrap_err();
    }
    assert_eq!(store.states().await, ["1 dead", "2 waiting"]);
    store.idem("dead replay --all").done();
    store.idem("dead stop 1").done();
    assert_eq!(store.states().await, ["1 dead", "2 waiting"]);

    store.idem("dead replay 1").done();
    let worker = DeadLetters::worker(&store.pool).on("balances", |letter| async move {
        book(letter.source(), "a", letter.letter().version.unwrap(), true)
            .await
            .map(drop)
    });
    assert_eq!(worker.run_once().await.unwrap().done, 2);
}

#[tokio::test]
async fn dead_letters_can_be_replayed_and_dropped_without_the_job_tables() {
    let (store, _) = planned(REPLAY, 3).await;
    store.execute("DROP TABLE idem_jobs; DROP TABLE idem_job_letters").await;
    let site = Site::of(Console::new(&store.pool)).await;
    for (verb, id, notice) in [
        ("replay", 1, "Marked 1 dead letter for replay"),
        ("drop", 2, "Dropped 1 dead letter"),
    ] {
        let form = site.ask(&format!("/letters/{verb}?id={id}"), 1).await;
        let done = site.post(&format!("/letters/{verb}"), &form).await;
        site.get(done.header("location"))
            .await
            .has(200, &[notice, "idem schema --jobs"]);
    }
    has(
        &store.idem("dead replay 3").done(),
        &["marked 1 dead letter", "cannot follow or stop"],
    );
    assert_eq!(store.states().await, ["1 replay", "3 replay"]);
    Pruner::new(&store.pool).run_once().await.unwrap();

    store.execute(&store.idem("schema --jobs").done()).await;
    has(&store.idem("dead replay 3").done(), &["idem dead stop 1"]);
}
