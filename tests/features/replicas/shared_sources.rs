//! Processes that split the handlers of one source between them are warned while both still run.

use idem::internal::Member;
use idem::replicas::{Consumer, Handler, Presence, Report};
use idem_tests::examples::Process;
use tokio::task::block_in_place;

use super::Db;
use super::world::{World, stop};

fn wait_for_warning(process: &mut Process) -> String {
    let is_warning = |line: &str| line.contains("[shared-source]");
    block_in_place(|| process.wait_for("the warning", is_warning).to_owned())
}

/// What `idem status` says about the processes' routes.
fn concerns(world: &World) -> Vec<String> {
    let mut concerns = world.attention();
    concerns.retain(|concern| concern.starts_with("route"));
    concerns
}

/// Reports a process of another binary, which stays live however long the test takes.
async fn report(world: &World, namespace: &str, queue: &str, handlers: &[&str]) {
    let mut consumer = Consumer::default();
    "orders".clone_into(&mut consumer.name);
    queue.clone_into(&mut consumer.queue);
    consumer.has_inbox = true;
    for name in handlers {
        let mut handler = Handler::default();
        (*name).clone_into(&mut handler.consumer);
        handler.function = format!("other::{name}");
        consumer.handlers.push(handler);
    }
    let member = Member::<Db>::new(&world.pool, namespace, vec![consumer]);
    member.report(Presence::Running, &Report::default()).await.unwrap();
    let id = member.id();
    let update = format!("UPDATE idem_processes SET seen_at = seen_at + 3600000 WHERE id = {id}");
    world.execute(&update).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_canary_with_a_new_handler_and_a_waived_split_get_no_warning() {
    let world = World::in_short_form().await;
    report(&world, "test", "idem_inbox orders", &["first", "new"]).await;
    let mut old = world.start("paid=first");
    let mut waiving = world.start("@job paid=second waive");
    world.let_pass(10).await;
    assert_eq!(concerns(&world), [""; 0]);
    for process in [&mut old, &mut waiving] {
        let lines = process.kill().join("\n");
        assert!(!lines.contains("[shared-source]"), "{lines}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_two_namespaces_with_different_handlers_on_one_inbox_are_told_that_calls_are_being_lost() {
    let world = World::in_short_form().await;
    report(&world, "other", "idem_inbox orders", &["mail"]).await;
    let mut process = world.start("paid=first");
    assert!(wait_for_warning(&mut process).contains("being lost now"));
    let [concern] = concerns(&world).try_into().unwrap();
    assert!(
        concern.contains("`other` (with `mail`) and `test` (with `first`)"),
        "{concern}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_two_namespaces_on_a_brokers_queue_need_no_attention_and_only_a_named_queue_is_logged() {
    let world = World::new(false).await;
    for queue in ["rabbitmq orders", "custom", "in_memory"] {
        report(&world, "one", queue, &["mail"]).await;
        report(&world, "other", queue, &["bill"]).await;
    }
    let [shared] = world.replicas().await.shared_sources().try_into().unwrap();
    assert!(
        shared
            .warning
            .what
            .contains("`rabbitmq orders`; if that is on one server")
    );
    assert_eq!(concerns(&world), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_message_that_is_handed_over_to_another_version_is_not_counted_as_ignored() {
    let world = World::in_short_form().await;
    let old = world.start("paid=first ignore-spam");
    stop(world.start("paid=first sent=second ignore-spam"));
    world.send("sent", 0..5).await;
    world.send("spam", 5..7).await;
    world.until_acknowledged().await;
    stop(old);
    let ignored = world.replicas().await.ignored();
    let counts: Vec<_> = ignored.iter().map(|one| (one.kind.as_deref(), one.count)).collect();
    assert_eq!(counts, [(Some("spam"), 2)]);
}
