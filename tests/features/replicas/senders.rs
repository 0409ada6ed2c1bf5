//! The web process has the webhooks and the workers have the routes, and they do not use the same name for a sender.

use idem_tests::examples::Process;
use tokio::task::block_in_place;

use super::web::Web;
use super::world::{World, stop};

const TEN_MINUTES_PASS: &str = "UPDATE idem_processes SET started_at = started_at - 600000, \
    seen_at = CASE WHEN state = 'stopped' THEN seen_at - 600000 ELSE seen_at END";

fn concerns(world: &World) -> Vec<String> {
    let mut concerns = world.attention();
    concerns.retain(|concern| concern.starts_with("route"));
    concerns
}

fn start_web(world: &mut World, sender: &str, words: &str) -> Process {
    world.settings.push(("SENDER", sender.to_owned()));
    let web = Web::start(world, words);
    world.settings.pop();
    web.process
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_route_and_a_webhook_whose_senders_differ_are_reported_after_ten_minutes_until_they_agree() {
    for routes in ["billing:push=first #=second", "billing:push=first ignore"] {
        let mut world = World::in_short_form().await;
        let _worker = world.start(routes);
        let web = start_web(&mut world, "github", "");
        assert_eq!(concerns(&world), [""; 0]);

        world.execute(TEN_MINUTES_PASS).await;
        let [concern] = concerns(&world).try_into().unwrap();
        for part in ["`billing:push`", "`github`", "unrouted-sender"] {
            assert!(concern.contains(part), "{concern}");
        }

        stop(web);
        let _web = start_web(&mut world, "billing", "");
        assert_eq!(concerns(&world), [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_webhook_without_a_name_is_reported_too_although_a_schedules_route_has_no_sender_either() {
    let mut world = World::in_short_form().await;
    let _worker = world.start("github:push=first yearly=second schedule ignore");
    let _web = start_web(&mut world, "unnamed", "");
    world.execute(TEN_MINUTES_PASS).await;
    let [concern] = concerns(&world).try_into().unwrap();
    assert!(
        concern.contains("`github:push`") && concern.contains("`unnamed()`"),
        "{concern}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_both_roles_log_that_warning_and_their_health_drops_it_once_the_sender_is_there() {
    let mut world = World::in_short_form().await;
    let worker = world.start("billing:push=first");
    let mut web = start_web(&mut world, "github", "");
    world.execute(TEN_MINUTES_PASS).await;
    let mut later_worker = world.start("billing:push=first");
    let has_line = |process: &mut Process, verb: &str| {
        let is_wanted = |line: &str| line.starts_with(verb) && line.contains("[unrouted-sender]");
        block_in_place(|| process.wait_for(verb, is_wanted).to_owned())
    };
    has_line(&mut web, "finding");
    has_line(&mut later_worker, "finding");

    let _other_web = start_web(&mut world, "billing", "");
    has_line(&mut web, "cleared");
    has_line(&mut later_worker, "cleared");
    stop(worker);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_new_sender_whose_workers_go_first_and_two_web_binaries_get_no_warning() {
    let mut world = World::in_short_form().await;
    let _worker = world.start("github:push=first billing:push=second");
    let _github = start_web(&mut world, "github", "");
    world.execute(TEN_MINUTES_PASS).await;
    assert_eq!(concerns(&world), [""; 0]);

    // No route names the third sender, but all senders that the routes name are there, or have been until just now.
    let billing = start_web(&mut world, "billing", "");
    let _ignored = start_web(&mut world, "other", "");
    world.execute(TEN_MINUTES_PASS).await;
    assert_eq!(concerns(&world), [""; 0]);
    stop(billing);
    assert_eq!(concerns(&world), [""; 0]);

    world.execute(TEN_MINUTES_PASS).await;
    assert!(concerns(&world)[0].contains("`billing:push`"));
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_that_warning_is_silent_if_it_is_waived() {
    let mut world = World::in_short_form().await;
    let _worker = world.start("billing:push=first");
    let _web = start_web(&mut world, "github", "");
    world.execute(TEN_MINUTES_PASS).await;
    assert_eq!(concerns(&world).len(), 1);

    let waiving = start_web(&mut world, "github", "waive");
    assert_eq!(concerns(&world), [""; 0]);
    stop(waiving);
    assert_eq!(concerns(&world).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_web_process_without_routes_that_names_an_unnamed_sender_is_refused_until_that_is_accepted() {
    let mut world = World::in_short_form().await;
    let _worker = world.start("#=first");
    let _old = start_web(&mut world, "unnamed", "");
    world.send("push", 0..1).await;
    world.ends_with("first", 0..1).await;

    let refusal = world.refusal("serve web");
    assert!(refusal.contains("a sender under another name"), "{refusal}");
    let _same = start_web(&mut world, "unnamed", "");

    let change = refusal.split("idem accept ").nth(1).unwrap();
    let change = change.split(['`', ' ']).next().unwrap();
    world.actions().accept(&[change.to_owned()]).await.unwrap();
    let _named = start_web(&mut world, "github", "");
}
