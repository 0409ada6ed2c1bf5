// Fixed cases in which a shared transaction could change a result, and the means to compare them with calls alone.

#[idempotent(key = "id", consumer = "scripts", allow_shared_consumer, coalesce = "lane")]
async fn script(#[tx] tx: &mut Conn, id: usize, lane: usize, sql: &str) -> anyhow::Result<()> {
    Ok(run(tx, sql).await?)
}

#[idempotent(key = "id", consumer = "scripts", allow_shared_consumer)]
async fn script_alone(#[tx] tx: &mut Conn, id: usize, sql: &str) -> anyhow::Result<()> {
    Ok(run(tx, sql).await?)
}

async fn in_turn<F: Future>(calls: impl IntoIterator<Item = F>) -> Vec<F::Output> {
    let mut results = Vec::new();
    for call in calls {
        results.push(Box::pin(call).await);
    }
    results
}

fn recorder() -> metrics_exporter_prometheus::PrometheusRecorder {
    let builder = metrics_exporter_prometheus::PrometheusBuilder::new();
    builder.with_recommended_naming(true).build_recorder()
}

/// The sum of a metric's series.
fn total(page: &str, name: &str) -> u64 {
    let lines = page.lines().filter(|line| line.starts_with(name));
    lines
        .map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap())
        .sum()
}

fn committed_groups(page: &str) -> u64 {
    total(page, "idem_group_size_count") - total(page, "idem_group_fallbacks_total")
}

impl World {
    async fn with(schema: &str) -> Self {
        let world = Self::new(1).await;
        world.execute(schema).await;
        world
    }

    /// Delivers the scripts together. Returns whether each has succeeded, and the metrics.
    async fn scripts(&self, scripts: &[&str]) -> (Vec<bool>, String) {
        let recorder = recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let calls = scripts
            .iter()
            .enumerate()
            .map(|(id, sql)| script(&self.pool, id, 0, sql));
        let results = self.at_once(calls).await;
        (results.iter().map(Result::is_ok).collect(), recorder.handle().render())
    }

    /// The doctor's finding about groups that has this text.
    async fn finding(&self, text: &str) -> Option<idem::doctor::Finding> {
        let mut findings = idem::doctor(&self.pool).await.unwrap().findings.into_iter();
        findings.find(|finding| finding.check == "coalesce" && finding.what.contains(text))
    }

    /// Asserts that no group was committed, and that the metrics and the doctor say why.
    async fn assert_refused(&self, page: &str, reason: &str, subject: &str) {
        let series = format!(r#"idem_group_refusals_total{{consumer="scripts",reason="{reason}"}}"#);
        assert!(total(page, &series) > 0 && committed_groups(page) == 0, "{page}");
        assert!(self.finding(subject).await.is_some(), "no finding names {subject}");
    }
}

/// Asserts that the scripts have the same outcomes and effects with `coalesce` as without. Returns the world and the
/// metrics of the run with it.
async fn assert_same(schema: &str, scripts: &[&str]) -> (World, String) {
    let alone = World::with(schema).await;
    let calls = scripts
        .iter()
        .enumerate()
        .map(|(id, sql)| script_alone(&alone.pool, id, sql));
    let expected: Vec<_> = in_turn(calls).await.iter().map(Result::is_ok).collect();
    assert!(expected.contains(&true), "no script works");
    let world = World::with(schema).await;
    let (outcomes, page) = world.scripts(scripts).await;
    assert_eq!((outcomes, world.effects().await), (expected, alone.effects().await));
    (world, page)
}

#[tokio::test]
async fn p18_a_deferred_foreign_key_violation_is_not_hidden_by_a_later_messages_insert() {
    let scripts = ["INSERT INTO children VALUES (1)", "INSERT INTO parents VALUES (1)"];
    let (world, page) = assert_same(&FAMILY.replace("DEFERRED", DEFERRED), &scripts).await;
    if DEFERRED.contains("DEFERRED") {
        world.assert_refused(&page, "deferred", "children").await;
    }
}

#[tokio::test]
async fn p18_queued_calls_time_out_together_when_the_pool_is_exhausted() {
    let mut world = World::new(1).await;
    world.reconnect(world.fixture.options(1).acquire_timeout(Duration::from_secs(2)));
    let _held = world.pool.acquire().await.unwrap();
    // One after the other, these calls would need ten minutes to time out.
    let calls = (0..300).map(|id| script(&world.pool, id, id % 50, "SELECT 1"));
    for result in tokio::time::timeout(Duration::from_mins(1), join_all(calls))
        .await
        .unwrap()
    {
        let error = result.unwrap_err();
        assert!(
            matches!(error.root_cause().downcast_ref(), Some(sqlx::Error::PoolTimedOut)),
            "{error:?}"
        );
    }
}

#[tokio::test]
async fn p18_a_coalescing_handler_that_queries_the_pool_sees_the_writes_of_earlier_deliveries() {
    #[idempotent(key = "id", consumer = "readers", coalesce = "lane", allow_pool)]
    async fn reads(#[tx] tx: &mut Conn, pool: &Pool<Db>, id: u8, lane: u8) -> anyhow::Result<()> {
        let earlier: i64 = sqlx::query_scalar("SELECT count(*) FROM effects")
            .fetch_one(pool)
            .await?;
        Ok(run(tx, format!("INSERT INTO effects VALUES ('{earlier}')")).await?)
    }
    let world = World::new(1).await;
    world
        .at_once((0..3).map(|id| reads(&world.pool, &world.observer, id, 0)))
        .await;
    assert_eq!(world.effects().await, NINE[..3]);
    assert!(world.finding("allow_pool").await.is_some());
}
