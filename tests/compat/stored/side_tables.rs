//! Today's code takes up the attempts, dead letters, effects and events of every format.

use idem::effects::{self as ledger, Ledger, Status};
use idem::failures::{Filter, State};
use idem::outbox::{self, Outgoing};
use idem::{DeadLetters, Error, Outbox, Outcome};

use crate::data::{WITH_SIDE_TABLES, before_and_after_migrate};
use crate::inspect::Inspect;
use crate::program::fingerprints::CENTS;
use crate::side_program::effects::{self, Bank, Script};
use crate::side_program::events::{self, Broker};
use crate::side_program::letters::{self, Body, GIVEN_UP, HEADERS};

on_each_database! {
    p17_dead_letters_stored_by_an_earlier_release_can_be_replayed
    p17_external_calls_recorded_by_an_earlier_release_resume_with_their_idempotency_keys
    p17_outbox_events_stored_by_an_earlier_release_are_sent_with_their_original_ids
}

fn library_error<T: std::fmt::Debug>(result: anyhow::Result<T>) -> Error {
    result.unwrap_err().downcast().unwrap()
}

/// Until then, redeliveries of their messages are refused.
async fn p17_dead_letters_stored_by_an_earlier_release_can_be_replayed<DB: Inspect>() {
    before_and_after_migrate::<DB>(WITH_SIDE_TABLES, async |pool, _| {
        for payload in GIVEN_UP {
            let error = library_error(letters::deliver(pool, payload, Body::Succeeds).await);
            let is_gone = ["archived", "discarded"].contains(&payload);
            let is_given_up = matches!(error, Error::GivenUp { is_discarded, .. } if is_discarded == is_gone);
            assert!(is_given_up, "{payload}: {error:?}");
        }
        let error = library_error(letters::deliver(pool, "failing", Body::FailsForNow).await);
        assert!(matches!(error, Error::GivenUp { attempts: 3, .. }), "{error:?}");

        let table = DeadLetters::new(pool);
        let mut found = Vec::new();
        let mut all = table.list(&Filter::all(), 100).await.unwrap();
        all.extend(table.list(&Filter::all().state(State::Archived), 100).await.unwrap());
        all.sort_by_key(|letter| letter.id);
        for letter in all {
            let contents = table.show(letter.id).await.unwrap().unwrap();
            let payload = String::from_utf8(contents.received.payload().to_vec()).unwrap();
            if letter.key.is_some() {
                let headers = HEADERS.map(|(name, value)| (name.to_owned(), value.to_vec()));
                assert!(contents.received.headers().ends_with(&headers));
                assert_eq!(contents.received.correlation_id(), Some("request-1"));
            }
            assert_eq!(contents.original.is_some(), payload == "corrected");
            found.push((payload, letter.state));
        }
        let expected = [
            ("dead", State::Dead),
            ("marked", State::Replay),
            ("corrected", State::Replay),
            ("archived", State::Archived),
            ("action", State::Dead),
            ("2", State::Dead),
            ("3", State::Waiting),
            ("no key", State::Dead),
            ("failing", State::Dead),
        ];
        assert_eq!(found, expected.map(|(payload, state)| (payload.to_owned(), state)));

        table.replay(&Filter::all().state(State::Dead)).await.unwrap();
        let mut worker = DeadLetters::worker(pool);
        for consumer in ["letters", "letters.actions", "letters.versions"] {
            worker = worker.on(consumer, async |letter| {
                letters::handle(letter.source(), letter.payload(), Body::Succeeds).await
            });
        }
        assert_eq!(worker.run_once().await.unwrap().done, 8);
        for (payload, _) in expected.iter().filter(|(_, state)| *state != State::Archived) {
            let outcome = letters::deliver(pool, payload, Body::Fails).await;
            assert_eq!(outcome.unwrap(), Outcome::Duplicate, "{payload}");
        }
    })
    .await;
}

async fn p17_external_calls_recorded_by_an_earlier_release_resume_with_their_idempotency_keys<DB: Inspect>() {
    before_and_after_migrate::<DB>(WITH_SIDE_TABLES, async |pool, _| {
        let mut entries = Vec::new();
        for filter in [ledger::Filter::all(), ledger::Filter::all().status(Status::Applied)] {
            entries.extend(Ledger::new(pool).list(&filter, 100).await.unwrap());
        }
        let entry = |message: &str| entries.iter().find(|entry| entry.message == message).expect(message);
        for (message, status) in [
            ("applied", Status::Applied),
            ("stranded", Status::Stranded),
            ("unanswered", Status::Unanswered),
            ("spoiled", Status::Uncertain),
            ("rejected", Status::NotDone),
            ("declined", Status::NotDone),
            ("second key", Status::Applied),
            ("|once|1", Status::Uncertain),
        ] {
            assert_eq!(entry(message).status, status, "{message}");
        }
        let deliver = async |id, cents| {
            let bank = Bank::new(Script::Succeeds);
            let result = effects::deliver(pool, id, cents, &bank).await;
            (result, bank.calls.into_inner().unwrap())
        };
        for id in ["applied", "stranded", "unanswered"] {
            let (result, calls) = deliver(id, CENTS + 1).await;
            assert!(matches!(library_error(result), Error::Mismatch) && calls.is_empty());
        }
        for id in ["applied", "second key"] {
            let (result, calls) = deliver(id, CENTS).await;
            assert_eq!((result.unwrap(), calls), (Outcome::Duplicate, vec![]), "{id}");
        }
        let stored = serde_json::from_str(entry("stranded").result.as_ref().unwrap()).unwrap();
        let (result, calls) = deliver("stranded", CENTS).await;
        assert_eq!((result.unwrap(), calls), (Outcome::Processed(stored), vec![]));
        for (id, keeps_key) in [("unanswered", true), ("rejected", true), ("declined", false)] {
            let (result, calls) = deliver(id, CENTS).await;
            assert!(result.unwrap().is_processed(), "{id}");
            let calls: Vec<_> = calls
                .iter()
                .map(|(key, cents)| (*key == entry(id).key, *cents))
                .collect();
            assert_eq!(calls, [(keeps_key, CENTS)], "{id}");
        }
        for id in ["spoiled", "once"] {
            let (result, calls) = deliver(id, CENTS).await;
            assert!(matches!(library_error(result), Error::EffectUncertain { .. }) && calls.is_empty());
        }
    })
    .await;
}

async fn p17_outbox_events_stored_by_an_earlier_release_are_sent_with_their_original_ids<DB: Inspect>() {
    before_and_after_migrate::<DB>(WITH_SIDE_TABLES, async |pool, _| {
        let table = Outbox::new(pool);
        let all = outbox::Filter::all();
        let mut counts = Vec::new();
        for state in outbox::State::ALL {
            counts.push(format!(
                "{state} {}",
                table.count(&all.clone().state(state)).await.unwrap()
            ));
        }
        assert_eq!(counts, ["waiting 6", "later 1", "refused 1", "dead 1", "sent 1"]);
        let flush = async || {
            let broker = Broker::default();
            events::relay(pool, &broker).flush().await.unwrap();
            broker.taken.into_inner().unwrap()
        };
        let named = |events: &[Outgoing], name: &str| -> Vec<Outgoing> {
            events.iter().filter(|event| event.name() == name).cloned().collect()
        };
        let stored = "SELECT id, type FROM outbox WHERE type <> 'later' UNION SELECT id, type FROM idem_outbox_sent";
        let mut stored = DB::texts(pool, stored).await;

        let mut sent = flush().await;
        assert_eq!(sent.len(), 6);
        let shipped = named(&sent, "shipped");
        let payloads: Vec<_> = shipped.iter().map(Outgoing::payload).collect();
        assert_eq!(payloads, [b"1", b"2", b"3", b"4", b"5"]);
        let label = &named(&sent, "label")[0];
        assert_eq!((label.topic(), label.payload()), ("labels", &[0, 255][..]));
        assert_eq!(label.content_type(), Some("image/png"));
        assert!(label.headers().any(|header| header == ("tenant", "acmé")));

        assert_eq!(table.retry(&all).await.unwrap(), 2);
        assert_eq!(table.resend(&all.key("sent")).await.unwrap(), 1);
        sent.extend(flush().await);
        let mut sent: Vec<_> = sent
            .iter()
            .map(|event| format!("{} {}", event.id(), event.name()))
            .collect();
        sent.sort();
        stored.sort();
        assert_eq!(sent, stored);
    })
    .await;
}
