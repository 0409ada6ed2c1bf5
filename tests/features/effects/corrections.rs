//! A letter's payload is corrected after its effect was called.

use idem::DeadLetters;
use idem::failures::Filter;

use super::world::*;

/// The amount in the original payload.
const TOO_MUCH: u32 = 50_000;

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
async fn without_request(
    #[tx] tx: &mut Conn,
    id: &str,
    (bank, amount, then): (&Bank, u32, &str),
    #[effect(via = KEYED, call = bank.charge(key, amount))] charge: usize,
) -> sqlx::Result<usize> {
    receipt(tx, charge, then).await
}

/// Its request is never the same twice, like one with a timestamp.
#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
async fn stamped(
    #[tx] tx: &mut Conn,
    id: &str,
    (bank, amount, then): (&Bank, u32, &str),
    #[effect(via = KEYED, request = (amount, bank.calls().len()), call = bank.charge(key, request.0))] charge: usize,
) -> sqlx::Result<usize> {
    receipt(tx, charge, then).await
}

#[derive(Clone, Copy)]
enum Handler {
    Plain,
    WithFind,
    WithoutRequest,
    Stamped,
}

struct Letter(World, Handler);

impl Letter {
    /// The message's call takes this step, its body fails, and it is given up.
    async fn after(step: Step, handler: Handler) -> Self {
        let letter = Self(World::new(Keyed).await, handler);
        let world = &letter.0;
        let received = Received::new(TOO_MUCH.to_string());
        world.bank.then(step);
        letter.handle(&received, FAIL).await.unwrap_err();
        let letters = DeadLetters::new(&world.pool);
        letters
            .put(Delivery::of("billing", "m1"), &received, "failed")
            .await
            .unwrap();
        letter
    }

    async fn handle(&self, received: &Received, then: &str) -> sqlx::Result<Outcome<usize>> {
        let amount = str::from_utf8(received.payload()).unwrap().trim().parse().unwrap();
        let source = received.on(&self.0.pool);
        let order = (&self.0.bank, amount, then);
        match self.1 {
            Handler::Plain => Box::pin(keyed(source, "m1", order)).await,
            Handler::WithFind => Box::pin(keyed_with_find(source, "m1", order)).await,
            Handler::WithoutRequest => Box::pin(without_request(source, "m1", order)).await,
            Handler::Stamped => Box::pin(stamped(source, "m1", order)).await,
        }
    }

    /// Returns the letter's new error, or nothing if it is done.
    async fn replay(&self, corrected: Option<&str>) -> String {
        let letters = DeadLetters::new(&self.0.pool);
        match corrected {
            Some(payload) => assert!(letters.replay_corrected(1, payload.as_bytes()).await.unwrap()),
            None => assert_eq!(letters.replay(&Filter::all().ids([1])).await.unwrap(), 1),
        }
        let error = std::sync::Mutex::new(String::new());
        let worker = DeadLetters::worker(&self.0.pool).on("billing", async |letter| {
            let result = self.handle(&letter, SUCCEED).await;
            result.inspect_err(|failed| *error.lock().unwrap() = failed.to_string())
        });
        let done = worker.run_once().await.unwrap().done;
        let error = error.lock().unwrap().clone();
        assert_eq!(done == 1, error.is_empty(), "{error}");
        error
    }

    async fn assert_refuses(&self, corrected: &str) {
        let calls = self.0.amounts();
        let error = self.replay(Some(corrected)).await;
        let settle = format!("idem effects settle {}", self.0.bank.calls().pop().unwrap().0);
        assert!(error.contains("corrected") && error.contains(&settle), "{error:?}");
        assert_eq!((self.0.amounts(), self.0.tally().await[3]), (calls, 0));
    }
}

#[tokio::test]
async fn p13_a_corrected_payload_is_refused_if_the_original_call_may_have_succeeded() {
    for step in [Step::LoseAnswer, Step::Answer] {
        for handler in [
            Handler::Plain,
            Handler::WithFind,
            Handler::WithoutRequest,
            Handler::Stamped,
        ] {
            let letter = Letter::after(step, handler).await;
            letter.assert_refuses("500").await;
            // A webhook says that the old request has acted, which does not make it the new one.
            let _ = Ledger::new(&letter.0.pool).settle(&letter.0.key(), &1).await.unwrap();
            letter.assert_refuses("500").await;
            assert_eq!(
                letter.replay(Some("50000")).await,
                "",
                "the original payload goes through"
            );
            assert_eq!(letter.0.tally().await, [1; 4]);
        }
    }
}

#[tokio::test]
async fn a_corrected_payload_is_sent_once_the_original_call_is_marked_not_done_or_undone() {
    for step in [Step::LoseAnswer, Step::Answer] {
        let letter = Letter::after(step, Handler::Plain).await;
        let ledger = Ledger::new(&letter.0.pool);
        let key = letter.0.key();
        letter.assert_refuses("500").await;
        let settled = match step {
            Step::Answer => ledger.settle_undone(&key).await,
            _ => ledger.settle_not_done(&key).await,
        };
        assert_eq!((settled.unwrap(), &*letter.replay(None).await), (Settled::Now, ""));
        assert_eq!(
            (letter.0.amounts(), letter.0.tally().await),
            (vec![TOO_MUCH, 500], [2, 2, 2, 1])
        );
    }
}

#[tokio::test]
async fn after_an_operator_replaces_a_calls_result_only_the_latest_corrected_payload_can_be_replayed() {
    let letter = Letter::after(Step::Answer, Handler::Stamped).await;
    let ledger = Ledger::new(&letter.0.pool);
    let key = letter.0.key();
    for corrected in ["500", "5"] {
        assert_eq!(ledger.replace(&key, &1).await.unwrap(), Settled::Now);
        letter.assert_refuses(corrected).await;
    }
    assert_eq!(ledger.replace(&key, &1).await.unwrap(), Settled::Now);
    assert_eq!((&*letter.replay(None).await, letter.0.tally().await), ("", [1; 4]));
}

#[tokio::test]
async fn a_corrected_payload_is_replayed_if_its_provider_request_is_unchanged() {
    let letter = Letter::after(Step::LoseAnswer, Handler::Plain).await;
    assert_eq!(
        (&*letter.replay(Some(" 50000")).await, letter.0.tally().await),
        ("", [2, 1, 1, 1])
    );
}

#[tokio::test]
async fn replaying_a_dead_letter_resends_the_stored_provider_request_instead_of_building_a_new_one() {
    let letter = Letter::after(Step::LoseAnswer, Handler::Stamped).await;
    assert_eq!(
        (&*letter.replay(None).await, letter.0.tally().await),
        ("", [2, 1, 1, 1])
    );

    let letter = Letter::after(Step::Reject, Handler::Stamped).await;
    letter.0.bank.then(Step::LoseAnswer);
    assert!(letter.replay(Some("500")).await.contains("no answer"));
    letter.assert_refuses("50000").await;
    assert_eq!(letter.replay(Some("500")).await, "");
    assert_eq!(
        (letter.0.amounts(), letter.0.tally().await),
        (vec![TOO_MUCH, 500, 500], [3, 2, 1, 1])
    );
}

/// This holds even if the effect declares no `request`.
#[tokio::test]
async fn a_corrected_payload_gets_a_new_idempotency_key_after_a_rejected_call() {
    let letter = Letter::after(Step::Reject, Handler::WithoutRequest).await;
    assert_eq!(
        (&*letter.replay(Some("500")).await, letter.0.tally().await),
        ("", [2, 2, 1, 1])
    );
}
