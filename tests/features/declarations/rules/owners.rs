//! Namespaces that meet on one database, and the upgrade of a database that has no records yet.

use idem::declarations::Records;
use idem::internal::{Member, Program};
use idem::replicas::{Address, Consumer, Handler, Presence, Replicas, Report};
use idem::{Event, Outbox};

use super::store::Store;
use crate::assert_has;
use crate::sketch::{handler, service, service_in};

fn relay(namespace: &str) -> Program {
    let mut program = service_in(namespace, &[]);
    program.relays = true;
    program
}

/// A program that only links the handler, and gives it no route, may start.
#[tokio::test]
async fn p21_startup_is_refused_if_another_namespace_owns_the_handler_or_the_outbox() {
    let store = Store::new().await;
    store.start(&service(&[handler("mail")])).await;
    store.start(&relay("production")).await;
    store.claim("mail", "1").await;
    for stranger in [service_in("crm", &[handler("mail")]), relay("crm")] {
        let refusal = store.refusal(&stranger).await;
        assert_has(
            &refusal.to_string(),
            &["error [owner]", "idem adopt crm --from production"],
        );
        assert_eq!(refusal.changes, [""; 0]);
    }
    let linking = [handler("lead"), handler("mail").with("key", "Json.id").on("")];
    assert_eq!(store.start(&service_in("crm", &linking)).await, "");
}

#[tokio::test]
async fn p17_two_namespaces_already_sharing_a_database_only_get_warnings_until_one_adopts_it() {
    let store = Store::new().await;
    store.claim("mail", "1").await;
    let [production, crm] = ["production", "crm"].map(|namespace| {
        let mut program = service_in(namespace, &[handler("mail")]);
        program.relays = true;
        program
    });
    assert_eq!(store.start(&crm).await, "");
    // Production has not started with a record yet, and must not be taken for a copy.
    store.actions().plan_adoption("production", None).await.unwrap_err();
    for program in [&production, &crm] {
        assert_has(
            &store.start(program).await,
            &["MAY BE LOST", "the outbox", "the handler `mail`"],
        );
    }
    let plan = store.actions().plan_adoption("production", None).await.unwrap();
    store.actions().apply_adoption(&plan).await.unwrap();
    assert_eq!(store.start(&production).await, "");
    assert_eq!(Replicas::read(&store.pool).await.unwrap().pauses, []);
    store.refusal(&crm).await;
}

#[tokio::test]
async fn p17_handlers_that_ran_before_declarations_were_recorded_start_without_warnings() {
    let store = Store::new().await;
    let mut consumer = Consumer::default();
    consumer.name = "orders".to_owned();
    consumer.queue = "nats orders".to_owned();
    consumer.handlers.push(Handler::default());
    consumer.handlers[0].consumer = "mail".to_owned();
    let old_replica = Member::new(&store.pool, "production", vec![consumer]);
    old_replica.report(Presence::Running, &Report::default()).await.unwrap();
    store.claim("book", "1").await;
    store.claim("audit", "1").await;

    for consumer in ["book", "mail", "audit"] {
        assert_eq!(store.start(&service(&[handler(consumer)])).await, "", "{consumer}");
    }
    store.refusal(&service(&[handler("notify")])).await;
}

#[tokio::test]
async fn p21_adopting_a_cloned_database_pauses_its_consumers_and_holds_back_its_events() {
    let store = Store::new().await;
    let outbox = Outbox::new(&store.pool);
    outbox.migrate().await.unwrap();
    store.begin_with(&[handler("mail")]).await;
    store.start(&relay("production")).await;
    store.start(&service_in("crm", &[handler("lead")])).await;
    store
        .execute("INSERT INTO idem_pauses VALUES ('production', 'orders', 'nats orders', 'mail', 1, 0, 'ann', 'typo')")
        .await;
    let mut tx = idem::begin(&store.pool).await.unwrap();
    idem::publish(&mut tx, Event::new("copied", &())).await.unwrap();
    tx.commit().await.unwrap();

    let ambiguous = store.actions().plan_adoption("staging", None).await.unwrap_err();
    assert_has(&ambiguous.to_string(), &["crm, production", "--from"]);
    let plan = store
        .actions()
        .plan_adoption("staging", Some("production"))
        .await
        .unwrap();
    store.actions().apply_adoption(&plan).await.unwrap();
    store.actions().apply_adoption(&plan).await.unwrap_err();

    let mut pauses = Replicas::read(&store.pool).await.unwrap().pauses;
    pauses.sort_by_key(|pause| pause.handler.clone());
    let address = Address::new("staging", "orders", "nats orders");
    let subjects: Vec<_> = pauses
        .iter()
        .map(|pause| (&pause.address, pause.handler.as_deref()))
        .collect();
    assert_eq!(subjects, [(&address, None), (&address, Some("mail"))]);
    assert_eq!(outbox.status().await.unwrap().dead, 1);
    let records = Records::read(&store.pool).await.unwrap();
    let owners = records
        .handlers
        .iter()
        .map(|handler| &handler.owner.as_ref().unwrap().namespace);
    assert_eq!(owners.collect::<Vec<_>>(), ["crm", "staging"]);

    // The copy keeps its history, and a queue of its own does not end the pause.
    store
        .refusal(&service_in("staging", &[handler("mail").with("key", "Json.id")]))
        .await;
    store
        .start_accepting(&service_in("staging", &[handler("mail").from("staged")]))
        .await;
    assert_eq!(Replicas::read(&store.pool).await.unwrap().pauses.len(), 4);
}
