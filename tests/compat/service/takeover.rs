//! Loads the data of each release, reads it as an operator would, and lets today's service finish the work.

use idem::DeadLetters;
use idem::inbox::{Filter, State};
use idem::operator::{Action, Actions, InboxAction, LetterAction};
use idem::replicas::{Presence, Replicas};
use idem_tests::consuming::until;
use sqlx::Pool;

use super::program::{self, Shop, address, entries, event, send, service};
use super::{Db, data};

#[tokio::test]
async fn p17_a_service_finishes_the_pending_work_in_a_database_from_each_earlier_release() {
    for dump in data::dumps("data", program::write).await {
        for migrates in [false, true] {
            let (_fixture, pool) = data::load(&dump).await;
            assert_inbox_is_read(&pool).await;
            assert_operators_work_is_read(&pool).await;
            Box::pin(assert_work_is_finished(&pool, migrates)).await;
        }
    }
}

async fn assert_inbox_is_read(pool: &Pool<Db>) {
    let entries = entries(pool).await;
    let rows: Vec<_> = entries.iter().map(|row| (&*row.id, row.handler.as_deref())).collect();
    let mails = Some("mails");
    assert_eq!(
        rows,
        [("failed", mails), ("behind", mails), ("ready", None), ("delayed", None)]
    );
    // The state of the first row depends on whether its wait has ended by now.
    let states: Vec<_> = entries[1..].iter().map(|row| row.state).collect();
    assert_eq!(states, [State::Behind, State::Ready, State::Delayed]);

    let attempts = DeadLetters::new(pool).attempts("failed").await.unwrap();
    assert_eq!((attempts[0].consumer.as_str(), attempts[0].failures), ("mails", 1));
    assert_eq!(attempts[0].retry.as_ref().unwrap().error, "the mailbox is full");
}

async fn assert_operators_work_is_read(pool: &Pool<Db>) {
    let replicas = Replicas::read(pool).await.unwrap();
    let process = &replicas.processes[0];
    assert_eq!(
        (process.service.as_str(), process.presence),
        ("shop", Presence::Stopped)
    );
    let handlers = process.consumers[0].handlers.iter();
    let mut handlers: Vec<_> = handlers.map(|handler| handler.consumer.as_str()).collect();
    handlers.sort_unstable();
    handlers.dedup();
    assert_eq!(handlers, ["books", "mails"]);
    let pause = &replicas.pauses[0];
    assert_eq!(pause.handler.as_deref(), Some("mails"));
    assert_eq!((pause.who.as_str(), pause.why.as_str()), ("ops", "a new provider"));

    let actions = Actions::new(pool, "reader");
    let mut history = actions.history(&[], 10).await.unwrap().unwrap();
    history.sort_by_key(|record| record.id);
    let history: Vec<_> = history
        .iter()
        .map(|record| (record.who.as_str(), record.action, record.key.as_deref()))
        .collect();
    assert_eq!(
        history,
        [
            ("ops", Action::Pause, None),
            ("ops", Action::Drop, Some("poison-dropped"))
        ]
    );
    let jobs = actions.open_jobs().await.unwrap();
    let jobs_actions: Vec<_> = jobs.iter().map(|job| job.action).collect();
    assert_eq!(jobs_actions, [LetterAction::Replay(None)]);
    assert_eq!(actions.job_progress(&jobs[0]).await.unwrap().pending, 1);
}

async fn assert_work_is_finished(pool: &Pool<Db>, migrates: bool) {
    let shop = Shop::default();
    let mut service = service(pool, &shop);
    if !migrates {
        service = service.without_migrations();
    }
    let actions = Actions::new(pool, "successor");
    let address = address(pool).await;
    let job = actions.open_jobs().await.unwrap()[0].id;
    // Neither of these may be handled again.
    send(pool, "done", event("booked", "alice")).await;
    send(pool, "poison-dropped", event("booked", "carol")).await;
    let failed = Filter::all().id("failed");
    let plan = actions.plan_inbox(InboxAction::Run, &failed, 10).await.unwrap();
    actions.apply_inbox(&plan).await.unwrap();

    let operate = async {
        until("the message and the tick", async || shop.handled().len() >= 2).await;
        actions.run_job(job, |_| {}).await.unwrap();
        until("the replay", async || shop.handled().len() >= 3).await;
        let handled = shop.handled();
        assert!(
            handled.iter().all(|call| call.starts_with("book")),
            "despite the pause: {handled:?}"
        );
        actions.resume(&address, Some("mails")).await.unwrap();
        until("the inbox to drain", async || entries(pool).await.len() == 1).await;
    };
    Box::pin(service.run_until(operate)).await.unwrap();

    let mut handled = shop.handled();
    // Of all the ticks that were missed, only the latest is sent.
    let is_tick = |call: &mut String| call.starts_with("book new-year@") && call.ends_with("-01-01T00:00:00Z");
    assert_eq!(handled.extract_if(.., is_tick).count(), 1);
    let expected = ["book ready", "book poison-replayed", "mail failed", "mail behind"];
    assert_eq!(handled, expected.map(|call| format!("{call}: 12 €")));
    assert_eq!(entries(pool).await[0].id, "delayed");
}
