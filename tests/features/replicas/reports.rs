//! What the processes' reports tell an operator.

use idem::internal::Member;
use idem::replicas::{Presence, Report};
use idem_tests::consuming::until;

use super::world::{World, stop};

#[tokio::test(flavor = "multi_thread")]
async fn p20_replicas_report_the_cause_of_an_outage_and_the_size_of_the_backlog() {
    for waits in [true, false] {
        let world = World::new(waits).await;
        let _all = [(); 3].map(|()| world.start("paid:mail"));
        world.send("paid", 0..50).await;
        until("the stall, in a report", async || {
            let replicas = world.replicas().await;
            let parts = replicas.live().flat_map(|process| &process.report.parts);
            let mut stalls = parts.filter_map(|part| part.stall.as_ref());
            let consumer = replicas.consumers(&world.inbox().await).remove(0);
            stalls.any(|stall| stall.reason.contains("the mail provider is down"))
                && (consumer.processes, consumer.backlog, consumer.succeeded) == (3, Some(50), 0)
                && consumer.failed > 0
                && consumer.oldest.is_some()
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_killed_process_is_reported_as_missing_until_another_replaces_it() {
    let world = World::new(false).await;
    let [first, mut second, third] = [(); 3].map(|()| world.start("paid:first"));
    assert_eq!(world.replicas().await.absent_services(), []);
    stop(first);
    second.kill();
    stop(third);
    world
        .execute("UPDATE idem_processes SET seen_at = seen_at - 15000")
        .await;
    let replicas = world.replicas().await;
    let presences: Vec<_> = replicas
        .processes
        .iter()
        .map(|process| (process.presence, process.is_missed()))
        .collect();
    let stopped = (Presence::Stopped, false);
    assert_eq!(presences, [stopped, (Presence::Silent, true), stopped]);
    assert_eq!(replicas.absent_services()[0].0, "test");
    assert_eq!(replicas.processes[0].report.version, "paid:first");

    world
        .execute("UPDATE idem_processes SET seen_at = seen_at - 600000")
        .await;
    let _new = world.start("paid:first");
    assert_eq!(world.replicas().await.processes.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p17_a_service_runs_with_a_warning_while_the_replica_tables_are_missing() {
    let mut world = World::new(false).await;
    world.execute("DROP TABLE idem_processes; DROP TABLE idem_pauses").await;
    world.settings.push(("MIGRATES", "false".to_owned()));
    let (_process, findings) = world.start_with_findings("paid:first");
    assert!(findings.contains("does not know its replicas"), "{findings}");
    world.send("paid", 0..10).await;
    world.ends_with("first", 0..10).await;
    idem::DeadLetters::new(&world.pool).migrate().await.unwrap();
    until("a report", async || world.replicas().await.live().count() == 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_heartbeat_blocked_by_a_slow_commit_succeeds_only_if_the_last_one_is_recent() {
    let world = World::new(false).await;
    let pool = world.fixture.pool(2).await;
    let member = Member::new(&pool, "test", Vec::new());
    let report = Report::default();
    for (age, is_renewed) in [(-3_600_000, true), (10_000, false)] {
        member.report(Presence::Running, &report).await.unwrap();
        world
            .execute(&format!("UPDATE idem_processes SET seen_at = seen_at - ({age})"))
            .await;
        // This transaction holds the row, as a slow commit would.
        let mut slow = idem::begin(&world.pool).await.unwrap();
        let lock = sqlx::raw_sql("UPDATE idem_processes SET version = version");
        lock.execute(&mut *slow).await.unwrap();

        let reports = [(); 2].map(|()| Box::pin(member.report(Presence::Running, &report)));
        let (first, _, rest) = futures_util::future::select_all(reports).await;
        assert_eq!(first.is_ok(), is_renewed, "{first:?}");
        slow.commit().await.unwrap();
        futures_util::future::join_all(rest).await;
    }
}
