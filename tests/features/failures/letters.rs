//! The table of letters.

use std::sync::{Arc, Mutex};

use idem::failures::MAX_LETTER_BYTES;

use super::world::*;

#[tokio::test]
async fn p7_a_dead_letter_stores_its_key_payload_and_headers_byte_for_byte() {
    let world = World::new().await;
    let bytes: Vec<u8> = (0..=255).collect();
    let keys = ["a", "A", "a ", "á", "'; --", "$1 ? %", "😀", &"k".repeat(1024)];
    for (key, payload) in keys.into_iter().zip([&bytes[..], b""].into_iter().cycle()) {
        let received = Received::new(payload)
            .header("3:a", bytes.clone())
            .header("", "")
            .correlation("c-1");
        let put = world
            .letters
            .put(Delivery::of("billing", key), &received, "it's \0 \\ broken")
            .await;
        let Ok(Put::Stored(id)) = put else { panic!("{put:?}") };
        let shown = world.letters.show(id).await.unwrap().unwrap();
        assert_eq!(
            (shown.received.payload(), shown.received.headers()),
            (payload, received.headers())
        );
        assert_eq!((shown.received.correlation_id(), shown.original), (Some("c-1"), None));
        assert_eq!(
            (shown.letter.key.as_deref(), &*shown.letter.error),
            (Some(key), "it's \0 \\ broken")
        );
        assert_eq!(world.letters.count(&Filter::all().key(key)).await.unwrap(), 1);
        assert_eq!(world.redeliver(key, "panic").await, Reason::GivenUp);
    }
}

/// The error gives both the size and the original failure.
#[tokio::test]
async fn a_payload_over_the_size_limit_is_not_stored_as_a_dead_letter() {
    let world = World::new().await;
    let received = Received::new(vec![7; MAX_LETTER_BYTES + 1]);
    let result = bill(received.on(&world.pool), "m1", "refuse").await;
    assert_eq!(
        received.verdict(&result),
        Verdict::DeadLetter {
            reason: Reason::Permanent
        }
    );
    let error = result.unwrap_err().to_string();
    assert!(
        error.contains("4194305 bytes") && error.contains("no account for m1"),
        "{error}"
    );
    assert_eq!(
        world
            .bill(Received::new(vec![7; MAX_LETTER_BYTES]), "m1", "refuse")
            .await,
        Reason::GivenUp
    );
    let shown = world.letters.show(world.only_letter().await.id).await.unwrap().unwrap();
    assert!(shown.received.payload() == vec![7; MAX_LETTER_BYTES]);
}

#[tokio::test]
async fn put_stores_a_dead_letter_only_for_a_valid_key_that_is_still_unprocessed() {
    let world = World::new().await;
    let put = async |id| {
        world
            .letters
            .put(Delivery::of("billing", id), &Received::new(id), "no JSON")
            .await
    };
    world.deliver("m1", "succeed").await;
    assert_eq!(put("m1").await.unwrap(), Put::Done);
    assert!(matches!(put("m2").await, Ok(Put::Stored(_))));
    assert_eq!(put("m2").await.unwrap(), Put::AlreadyGivenUp);
    assert!(matches!(put("").await, Err(Error::InvalidKey(_))));
    let by_day = Delivery::of("billing", "m9").time(std::time::SystemTime::now());
    assert!(matches!(
        world.letters.put(by_day, &Received::new(""), "").await,
        Err(Error::Combination(_))
    ));
    for _ in 0..2 {
        world
            .letters
            .put_without_key("billing", &Received::new("m3"), "no id")
            .await
            .unwrap();
    }
    assert_eq!((world.mark().await, world.replay("succeed").await), (3, [3, 0, 0]));
    assert_eq!(world.effects().await, ["m1", "m2", "m3"]);
}

/// The hook for new groups is called once for each group.
#[tokio::test]
async fn dead_letters_with_the_same_error_are_grouped_together() {
    let mut world = World::new().await;
    let firsts = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&firsts);
    world.policy = Policy::new().on_new_group(move |first| seen.lock().unwrap().push(first.group.to_owned()));
    for id in ["m1", "m2", "ann", "m3"] {
        world.bury(id).await;
    }
    let groups = world.letters.groups(&Filter::all()).await.unwrap();
    let lines: Vec<_> = groups.iter().map(|group| (group.letters, &*group.error)).collect();
    assert_eq!(lines, [(3, "no account for ?"), (1, "no account for ann")]);
    assert_eq!(*firsts.lock().unwrap(), [&*groups[0].id, &groups[1].id]);

    world
        .run("UPDATE idem_dead_letters SET last_at = 5000 WHERE message_id = 'm2'")
        .await;
    let then = std::time::UNIX_EPOCH + Duration::from_secs(6);
    let ids = world.list().await;
    for (filter, expected) in [
        (Filter::all().group(&groups[0].id).since(then), "m1 m3"),
        (Filter::all().before(then), "m2"),
        (Filter::all().after(ids[0].id), "m2 ann"),
        (Filter::all().ids([ids[3].id, -1]), "m3"),
        (Filter::all().ids([]), ""),
        (Filter::all().consumer("Billing"), ""),
    ] {
        let keys: Vec<_> = world
            .letters
            .list(&filter, 2)
            .await
            .unwrap()
            .into_iter()
            .filter_map(|letter| letter.key)
            .collect();
        assert_eq!(keys.join(" "), expected);
    }
}

#[tokio::test]
async fn a_late_duplicate_does_not_recreate_a_discarded_dead_letter() {
    let world = World::new().await;
    world.bury("m1").await;
    world.bury("m2").await;
    assert_eq!(world.prune().await, 0);
    assert_eq!(
        world.letters.archive(&Filter::all().key("m2")).await.unwrap().letters,
        1
    );
    assert_eq!(world.letters.discard(&Filter::all()).await.unwrap().letters, 1);
    let pruner = idem::Pruner::new(&world.pool).default_window(Duration::from_hours(1));
    assert_eq!(pruner.run_once().await.unwrap().claims, 0, "their window starts again");
    for id in ["m1", "m2"] {
        let error = bill(world.received("").on(&world.pool), id, "panic").await.unwrap_err();
        assert!(
            matches!(Error::find(&*error), Some(Error::GivenUp { is_discarded: true, .. })),
            "{error}"
        );
    }
    let archived = Filter::all().state(State::Archived);
    assert_eq!(
        (world.letters.replay(&archived).await.unwrap(), world.prune().await),
        (0, 2)
    );
    world.bury("m2").await;
    assert_eq!(world.letters.discard(&archived).await.unwrap().letters, 1);
    assert_eq!(
        (world.mark().await, world.replay("succeed").await),
        (1, [1, 0, 0]),
        "the newer letter is intact"
    );
}

#[tokio::test]
async fn concurrent_migrations_of_the_dead_letter_tables_all_succeed() {
    let world = World::new().await;
    world
        .run("DROP TABLE idem_attempts; DROP TABLE idem_dead_letters; DROP TABLE idem_leases")
        .await;
    let missing = world.letters.count(&Filter::all()).await;
    assert!(
        matches!(missing, Err(Error::Letter(LetterError::NoTables(_)))),
        "{missing:?}"
    );
    futures_util::future::try_join_all((0..4).map(|_| world.letters.migrate()))
        .await
        .unwrap();
    world.bury("m1").await;
}
