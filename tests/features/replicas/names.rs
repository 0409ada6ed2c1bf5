//! Startup refuses two roles under one program's name.

use tokio::task::block_in_place;

use super::programs::kept_for_second;
use super::web::Web;
use super::world::{World, stop};

pub(super) async fn world_that_accepts_nothing() -> World {
    let mut world = World::in_short_form().await;
    world.settings.push(("ACCEPT", String::new()));
    world
}

/// Returns the argument of each call of this method that a refusal offers.
fn offered(refusal: &str, method: &str) -> Vec<String> {
    let call = format!(".{method}(\"");
    let rests = refusal.split(&call).skip(1);
    rests.map(|rest| rest.split('"').next().unwrap().to_owned()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_second_role_is_refused_and_loses_nothing_under_the_name_that_the_error_offers() {
    let world = world_that_accepts_nothing().await;
    let unnamed = world.start("paid=first");
    let refusal = world.refusal("paid=second");
    assert!(refusal.contains("they share no handler"), "{refusal}");
    assert_eq!(offered(&refusal, "program"), ["replica-second", "replica-first"]);
    assert_eq!(world.replicas().await.processes.len(), 1);

    stop(world.start("program=replica-second paid=second"));
    let _named = world.start("program=replica-first paid=first");
    stop(unnamed);
    world.let_pass(60).await;
    assert_eq!(kept_for_second(&world, "paid").await, 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_route_that_is_switched_on_needs_one_acceptance_for_both_directions_also_under_a_given_name() {
    const OFF: &str = "program=shop paid=first";
    const ON: &str = "program=shop paid=first sent=second";
    let mut world = world_that_accepts_nothing().await;
    let off = world.start(OFF);
    let refusal = world.refusal(&format!("{ON} check"));
    assert!(refusal.contains("both contain `second`"), "{refusal}");
    let [change] = offered(&refusal, "accept").try_into().unwrap();

    stop(off);
    world.settings.push(("ACCEPT", change));
    let _on = world.start(ON);
    world.settings.pop();
    world.actions().dismiss_processes(None).await.unwrap();
    world.start(OFF);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_rollback_past_two_accepted_routes_needs_no_further_acceptance() {
    let mut world = world_that_accepts_nothing().await;
    let mut running = world.start("paid=first");
    for routes in ["paid=first sent=second", "paid=first sent=second mailed=mail"] {
        let [change] = offered(&world.refusal(&format!("{routes} check")), "accept")
            .try_into()
            .unwrap();
        world.settings.push(("ACCEPT", change));
        stop(std::mem::replace(&mut running, world.start(routes)));
        world.actions().dismiss_processes(None).await.unwrap();
    }
    world.settings.push(("ACCEPT", String::new()));
    world.start("paid=first");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_of_two_roles_that_start_at_the_same_time_one_is_refused() {
    let world = world_that_accepts_nothing().await;
    let mut roles = [world.spawn("paid=first"), world.spawn("paid=second")];
    let mut ends = Vec::new();
    for role in &mut roles {
        let is_end = |line: &str| line.starts_with("ready") || line.starts_with("error \"");
        ends.push(block_in_place(|| role.wait_for("the start", is_end).to_owned()));
    }
    ends.sort();
    assert!(
        ends[0].contains("two roles") && ends[1].starts_with("ready"),
        "{ends:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_neither_a_restart_nor_a_start_just_after_a_kill_is_refused() {
    let world = world_that_accepts_nothing().await;
    world.start("paid=first").kill();
    let _rewritten = world.start("paid=second");
    world.start("paid=first");
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_web_process_and_a_worker_with_its_own_inbox_need_no_name_and_replace_nobody() {
    let mut world = world_that_accepts_nothing().await;
    let _main = world.start("paid=first");
    let _web = Web::start(&mut world, "");
    let job = world.start("@job paid=second");
    world.settings.push(("QUEUE", "pdfs".to_owned()));
    let _pdfs = [world.start("pdf=mail no-relay"), world.start("@job pdf=mail no-relay")];
    stop(job);
    world.let_pass(60).await;
    assert_eq!(kept_for_second(&world, "paid").await, 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_name_is_refused() {
    let refusal = World::in_short_form().await.refusal("program= paid=first");
    assert!(refusal.contains("the program's name has 0 bytes"), "{refusal}");
}
