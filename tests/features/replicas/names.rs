//! Two programs under one name, and one program under two names.

use idem::internal::LEASE;
use idem_tests::examples::Process;
use tokio::task::block_in_place;
use tokio::time::sleep;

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

/// Returns what `idem status` says about workers of one name that share no handler.
fn shared_name_concerns(world: &World) -> Vec<String> {
    let mut concerns = world.attention();
    concerns.retain(|concern| concern.contains("share no handler"));
    concerns
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_live_workers_of_one_name_without_a_shared_handler_need_attention_until_they_take_the_offered_names() {
    const BILLING: &str = "paid=first ignore waive";
    const MAILER: &str = "sent=second ignore waive";
    for has_accepted in [false, true] {
        let mut world = World::in_short_form().await;
        if !has_accepted {
            world.settings.push(("ACCEPT", String::new()));
            stop(world.start(&format!("@app {MAILER}")));
        }
        let mut billing = world.start(&format!("@app {BILLING}"));
        let mut mailer = world.start(&format!("@app {MAILER}"));
        for worker in [&mut billing, &mut mailer] {
            let is_warning = |line: &str| line.starts_with("finding") && line.contains("share no handler");
            block_in_place(|| worker.wait_for("the warning", is_warning));
        }
        let [concern] = shared_name_concerns(&world).try_into().unwrap();
        let [billing_name, mailer_name] = offered(&concern, "program").try_into().unwrap();
        assert_eq!([&billing_name, &mailer_name], ["app-first", "app-second"]);

        stop(mailer);
        let mailer = world.start(&format!("@app program={mailer_name} {MAILER}"));
        let has_ended = |line: &str| line.starts_with("cleared") && line.contains("share no handler");
        block_in_place(|| billing.wait_for("the warning's end", has_ended));
        stop(billing);
        let _billing = world.start(&format!("@app program={billing_name} {BILLING}"));
        assert_eq!(shared_name_concerns(&world), [""; 0]);

        stop(mailer);
        world.let_pass(60).await;
        assert_eq!(kept_for_second(&world, "sent").await, 20);
        let _mailer = world.start(&format!("@app program={mailer_name} {MAILER}"));
        world.ends_with("second", 0..20).await;
    }
}

const BEFORE_REWRITE: &str = "paid=second sent=mail";
const REWRITTEN: &str = "paid=first sent=mail";

/// Returns a world in which the first executable has run and stopped, and the second one, which is running.
async fn world_with_two_executables(stopped: &str, running: &str) -> (World, Process) {
    let world = world_that_accepts_nothing().await;
    stop(world.start(&format!("@{running} {BEFORE_REWRITE}")));
    stop(world.start(&format!("@{stopped} {BEFORE_REWRITE}")));
    let worker = world.start(&format!("@{running} {BEFORE_REWRITE}"));
    world.send("paid", 100..101).await;
    world.ends_with("second", 100..101).await;
    (world, worker)
}

/// Deploys the rewritten handler and rolls it back, twice. Each message has to reach only the handler of its time.
async fn rewrite_and_roll_back(world: &World, mut worker: Process, old: &str, new: &str) {
    for (routes, numbers) in [(new, 0..20), (old, 20..40), (new, 40..60), (old, 60..80)] {
        stop(std::mem::replace(&mut worker, world.start(routes)));
        sleep(LEASE).await;
        world.send("paid", numbers).await;
        world.until_acknowledged().await;
    }
    world.ends_with("first", (0..20).chain(40..60)).await;
    world.ends_with("second", (20..40).chain(60..80).chain([100])).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_the_refusal_of_a_rewrite_names_the_other_colour_and_its_answers_make_a_rollback_safe() {
    let (mut world, green) = world_with_two_executables("shop-blue", "shop-green").await;
    let refusal = world.refusal(&format!("@shop-blue {REWRITTEN}"));
    assert!(refusal.contains("`idem dismiss --handler second`"), "{refusal}");
    let [name] = offered(&refusal, "program").try_into().unwrap();
    assert_eq!(name, "shop-green");

    world.actions().dismiss_program(None, "second").await.unwrap();
    world.settings.push(("ACCEPT", offered(&refusal, "accept").join(" ")));
    let old = format!("@shop-green {BEFORE_REWRITE}");
    rewrite_and_roll_back(&world, green, &old, &format!("@shop-blue program={name} {REWRITTEN}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_the_refusal_of_a_rewrite_names_a_debug_build_until_it_is_dismissed() {
    let (mut world, worker) = world_with_two_executables("shop-debug", "shop").await;
    let new = format!("@shop {REWRITTEN}");
    let refusal = world.refusal(&new);
    assert!(refusal.contains("`shop-debug`"), "{refusal}");
    assert!(refusal.contains("`idem dismiss --handler second`"), "{refusal}");

    world.actions().dismiss_program(None, "second").await.unwrap();
    let refusal = world.refusal(&new);
    assert!(!refusal.contains("idem dismiss"), "{refusal}");
    world.settings.push(("ACCEPT", offered(&refusal, "accept").join(" ")));
    rewrite_and_roll_back(&world, worker, &format!("@shop {BEFORE_REWRITE}"), &new).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_the_refusal_of_a_replaced_route_names_another_program_with_that_route() {
    let (world, _green) = world_with_two_executables("shop-blue", "shop-green").await;
    let refusal = world.refusal("@shop-blue booked=second sent=mail check");
    assert_eq!(offered(&refusal, "program"), ["shop-green"], "{refusal}");
}
