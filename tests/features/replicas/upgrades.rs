//! The rows of 0.1.9 name no program.

use super::names::world_that_accepts_nothing;
use super::programs::kept_for_second;
use super::web::count;
use super::world::{World, stop};

/// Runs a worker, and adds the evidence that 0.1.9 would have stored about these handlers of another program.
async fn run_on_the_last_release(world: &World, routes: &str, foreign: &[&str]) {
    stop(world.start(routes));
    let route = |handler| serde_json::json!({ "handler": handler, "pattern": null });
    let foreign: Vec<_> = foreign.iter().map(route).collect();
    let evidence = serde_json::json!({ "foreign_routes": foreign, "has_strangers": false });
    let update = format!(
        r#"UPDATE idem_processes SET report = replace(report, '"is_declared"', '"evidence":{evidence},"is_declared"')
           WHERE report NOT LIKE '%"evidence"%'"#
    );
    world.execute(&update).await;
}

/// Removes the names from the rows, and lets an hour pass.
async fn upgrade(world: &World) {
    let update = r#"UPDATE idem_processes SET routes = replace(routes, ',"program":"replica"', ''),
        report = replace(report, '"program":"replica",', '')"#;
    world.execute(update).await;
    let processes = world.replicas().await.processes;
    assert!(processes.iter().all(|process| process.program.is_none()));
    world.let_pass(60).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p17_after_the_upgrade_of_one_program_a_handler_that_it_has_removed_is_owed_nothing() {
    let world = World::in_short_form().await;
    run_on_the_last_release(&world, "paid=first paid=second", &[]).await;
    upgrade(&world).await;
    let _upgraded = world.start("paid=first");
    assert_eq!(kept_for_second(&world, "paid").await, 0);
    assert_eq!(count(&world, "idem_processes").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p17_a_program_that_is_away_stays_owed_through_the_upgrade_and_the_restarts_of_another() {
    for (job, foreign) in [("paid=second", &[][..]), ("paid=first paid=second", &["second"])] {
        let world = World::in_short_form().await;
        run_on_the_last_release(&world, job, &[]).await;
        run_on_the_last_release(&world, "paid=first", foreign).await;
        upgrade(&world).await;
        stop(world.start("paid=first"));
        let _restarted = world.start("paid=first");
        assert_eq!(kept_for_second(&world, "paid").await, 20, "{job}");

        let _job = world.start(&format!("@job {job}"));
        world.ends_with("second", 0..20).await;
        assert_eq!(
            count(&world, "idem_processes WHERE routes NOT LIKE '%\"program\"%'").await,
            0
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_two_roles_of_one_executable_are_refused_at_their_upgrade_even_if_they_take_turns() {
    let world = world_that_accepts_nothing().await;
    run_on_the_last_release(&world, "paid=second", &[]).await;
    run_on_the_last_release(&world, "paid=first", &[]).await;
    upgrade(&world).await;
    stop(world.start("paid=first"));
    let refusal = world.refusal("paid=second");
    assert!(refusal.contains("look like two roles"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_two_programs_with_one_file_name_that_share_a_handler_are_refused_at_their_upgrade() {
    const JOB: &str = "paid=first paid=second";
    const SERVICE: &str = "paid=first mailed=mail";
    let world = world_that_accepts_nothing().await;
    run_on_the_last_release(&world, JOB, &["mail"]).await;
    run_on_the_last_release(&world, SERVICE, &["second"]).await;
    upgrade(&world).await;
    stop(world.start(JOB));

    // The job is another executable, whose handler the service does not contain.
    let update = r#"UPDATE idem_processes SET routes = replace(routes, '"second"', '"export"'),
        report = replace(report, '"second"', '"export"')"#;
    world.execute(update).await;
    let refusal = world.refusal(SERVICE);
    assert!(refusal.contains("`export` belonged to a second program"), "{refusal}");
}
