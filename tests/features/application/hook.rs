//! The hook around each call of a handler.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::{DeadLetters, Event, Tx, idempotent};
use idem_consume::service::{Call, Finished, Harness, Json, MessageId};

use super::Db;
use super::world::{Bank, DAY, Fault, HOUR, World, book, write};

tokio::task_local!(static CONTEXT: String);

#[idempotent(key = "id", consumer = "context", attempts = 3, retain = "forever", coalesce)]
async fn in_context(tx: &mut Tx<'_, Db>, MessageId(id): MessageId, Json(number): Json<u32>) -> anyhow::Result<()> {
    write(tx, &format!("{} {number}", CONTEXT.get())).await
}

type Log = Arc<Mutex<Vec<String>>>;

async fn logging(world: &World) -> (Harness<Db, Bank>, Log) {
    async fn log_call(call: Call, log: Log) -> Finished {
        let kind = if call.is_replay() { "replay" } else { "call" };
        let about = format!("{kind} {} {}", call.handler(), call.message().id());
        let finished = call.run().await;
        let end = finished.failure().unwrap_or(finished.is_processed().to_string());
        log.lock().unwrap().push(format!("{about}: {end}"));
        finished
    }
    let world = world.clone();
    let log = Log::default();
    let written = log.clone();
    let service = move || {
        let routes = world.inbox.consumer().on("paid", book);
        let log = written.clone();
        (world.service(routes.on("number", in_context)))
            .around(move |call| log_call(call, log.clone()))
            .around(|call| CONTEXT.scope(call.message().id().to_owned(), call.run()))
    };
    (Harness::new(service).await, log)
}

#[tokio::test]
async fn the_around_hook_is_called_for_failed_attempts_replays_and_duplicates() {
    let world = World::new().await;
    let (mut app, log) = logging(&world).await;
    app.allow_letters(1);
    world.bank.set(Fault::Retry(HOUR));
    app.send("a", Event::new("paid", &())).await;
    app.advance(DAY).await;
    world.bank.set(None);
    let all = idem::failures::Filter::all();
    DeadLetters::new(&world.pool).replay(&all).await.unwrap();
    app.settle().await;
    app.send("a", Event::new("paid", &())).await;
    app.settle().await;
    let failed = "call book a: no answer";
    let expected = [failed, failed, failed, "replay book a: true", "call book a: false"];
    assert_eq!(*log.lock().unwrap(), expected);
}

/// The hook can also pass context to the handler.
#[tokio::test]
async fn the_around_hook_receives_handler_panics_and_payload_decoding_errors() {
    let world = World::new().await;
    let (mut app, log) = logging(&world).await;
    app.allow_letters(2);
    world.bank.set(Fault::Panic);
    app.send("a", Event::new("number", &7)).await;
    app.send("b", Event::new("number", "seven")).await;
    app.send("c", Event::new("paid", &())).await;
    app.advance(HOUR).await;
    assert_eq!(
        (app.letters().await.len(), world.applied().await),
        (2, vec!["a 7".to_owned()])
    );
    let log = log.lock().unwrap().join("\n");
    assert!(log.contains("call book c: the handler panicked"), "{log}");
    assert!(
        log.lines()
            .any(|line| line.contains(" b: ") && line.contains("expected u32")),
        "{log}"
    );
}

#[tokio::test]
async fn p3_a_delivery_fails_if_the_around_hook_returns_the_result_of_an_earlier_delivery() {
    static KEPT: Mutex<Option<Finished>> = Mutex::new(None);
    let world = World::new().await;
    let swapping = |world: &World| {
        world.booking().around(async |call| {
            let finished = call.run().await;
            // The first call leaves its success behind, and every later one returns that of the call before.
            let earlier = KEPT.lock().unwrap().replace(finished);
            earlier.expect("the first call has nothing to return")
        })
    };
    let mut app = world.harness(swapping).await;
    app.allow_letters(1);
    app.send("a", Event::new("paid", &())).await;
    app.advance(Duration::from_mins(1)).await;
    let waiting = idem::inbox::Filter::all().list(&world.pool, 2).await.unwrap();
    let error = waiting[0].error.as_deref().unwrap();
    assert!(error.contains("the result of another call"), "{error}");
}
