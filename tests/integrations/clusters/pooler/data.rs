//! Users' data travels beside its statement, and both have to reach the same session.

use futures_util::future::join_all;
use idem::effects::{Effect, Failed, Provider};
use idem::inbox::Queue;
use idem::internal::NewRow;
use idem::{Claimed, DeadLetters, Delivery, Event, Outbox, Worker};

use crate::setup::Setup;

#[tokio::test]
async fn p11_concurrent_clients_behind_a_pooler_never_get_each_others_payloads() {
    let setup = Setup::start().await;
    assert!(idem::effects::set_namespace("pooler"));
    Queue::new(&setup.direct, "jobs").migrate().await.unwrap();
    Outbox::new(&setup.direct).migrate().await.unwrap();
    DeadLetters::new(&setup.direct).migrate().await.unwrap();
    let clients = setup.clients(16).await;
    let queue = Queue::new(&clients, "jobs");
    let write = async |client: u32| {
        let mut worker = Worker::new(&clients);
        for id in (client * 10..).take(10) {
            let key = id.to_string();
            let event = || Event::new("job", &id).key(key.as_str());
            queue
                .put(&[NewRow::message("jobs", &key, event()).unwrap()])
                .await
                .unwrap();
            let effect = Effect::new("call", Provider::once(), &id, async |_| Ok::<_, Failed>(id));
            let delivery = Delivery::of("jobs", key.as_str());
            let _ = delivery.effect(&mut worker, effect).await.unwrap();
            let Claimed::Fresh(mut claim) = idem::claim(&mut worker, "jobs", key.as_str()).await.unwrap() else {
                panic!("a duplicate");
            };
            queue.send(&mut claim, &key, event()).await.unwrap();
            claim.publish(event()).unwrap();
            claim.commit().await.unwrap();
        }
    };
    join_all((0..8).map(write)).await;
    let counts = "SELECT (SELECT count(*) FROM idem_inbox WHERE payload = message_id::bytea), \
        (SELECT count(*) FROM outbox WHERE payload = aggregateid::bytea), \
        (SELECT count(*) FROM idem_effects WHERE request = message_id AND result = message_id)";
    let counts: (i64, i64, i64) = sqlx::query_as(counts).fetch_one(&setup.direct).await.unwrap();
    assert_eq!(counts, (160, 80, 80));
    setup.assert_idle().await;
}
