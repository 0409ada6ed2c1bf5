// Random groups, and what must hold after each of them.
//
// A program is a set of calls that wait for the pool together, some with the same key. Each run of a body follows a random
// script, and some calls are dropped at a random poll. `IDEM_TEST_PROGRAMS` sets the number of programs, and `IDEM_SEED`
// the seed of the first. What has happened by a certain poll depends on timing, so a failing seed may need several tries.

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    Write,
    /// All bodies use the same name, so the next two steps may reach a neighbour's savepoint.
    Savepoint,
    RollBackToSavepoint,
    ReleaseSavepoint,
    /// Writes in a nested transaction, and commits or drops that.
    Nest {
        commits: bool,
    },
    /// Runs a statement, and ignores its error.
    Sql(&'static str),
    Fail,
    Panic,
}

#[derive(Debug)]
struct Call {
    id: u8,
    lane: u8,
    /// For the first and the second run of its body.
    scripts: [Vec<Step>; 2],
    /// After how many polls it is dropped.
    polls: usize,
}

impl Call {
    fn plain(id: u8) -> Self {
        Self {
            id,
            lane: 0,
            scripts: [vec![], vec![]],
            polls: usize::MAX,
        }
    }
}

#[derive(Debug)]
struct Program {
    has_one_connection: bool,
    /// Whether the handler has lanes and publishes an event. The other handler takes a `sqlx::Transaction`.
    has_lanes: bool,
    calls: Vec<Call>,
}

impl Program {
    fn new(seed: u64) -> Self {
        let random = &mut fastrand::Rng::with_seed(seed);
        let statements = MISDEEDS
            .iter()
            .chain(OWN_MISDEEDS)
            .filter(|sql| !sql.contains("SAVEPOINT"));
        let mut misdeeds: Vec<_> = statements.map(|sql| Step::Sql(sql)).collect();
        misdeeds.extend([Step::Fail, Step::Panic, Step::ReleaseSavepoint]);
        misdeeds.extend([Step::RollBackToSavepoint; 3]);
        // With only a few kinds in a program, they meet each other more often.
        random.shuffle(&mut misdeeds);
        misdeeds.truncate(3);
        // `CLOSE ALL` lets a COMMIT through. The repair after that cannot restore what a body has rolled back, and may
        // come too late for a delivery on another connection, or too early if the body is dropped during its COMMIT.
        let lifts_guard = misdeeds.contains(&Step::Sql("CLOSE ALL"));
        if lifts_guard {
            misdeeds = vec![Step::Sql("CLOSE ALL"), Step::Sql("COMMIT"), Step::Fail];
        }
        let percent = [2, 10, 40][random.usize(..3)];
        let has_drops = !lifts_guard && random.u8(..3) == 0;
        let script = |random: &mut fastrand::Rng| {
            let step = |_| match (random.u8(..100) < percent, random.u8(..4)) {
                (true, _) => misdeeds[random.usize(..misdeeds.len())],
                (false, 0) => Step::Savepoint,
                (false, 1) => Step::Nest { commits: random.bool() },
                (false, _) => Step::Write,
            };
            let mut steps: Vec<_> = (0..4).map(step).collect();
            steps.truncate(random.usize(..=4));
            steps
        };
        let size = random.u8(2..=14);
        let call = |_| Call {
            id: random.u8(..2 * size),
            lane: random.u8(..3),
            scripts: [script(random), script(random)],
            polls: if has_drops && random.u8(..3) == 0 {
                random.usize(2..60)
            } else {
                usize::MAX
            },
        };
        let calls = (0..size).map(call).collect();
        Self {
            has_one_connection: lifts_guard || random.bool(),
            has_lanes: random.bool(),
            calls,
        }
    }
}

/// One run of a body, as the body has seen it.
#[derive(Debug, Default, Clone)]
struct Run {
    id: u8,
    /// The index of its call.
    call: usize,
    /// The rows that make up its effect, once it has returned `Ok`. Each begins with the run's own number.
    rows: Option<Vec<String>>,
    /// Whether it has tried to end the transaction, after which a part of its own writes may stay.
    ends: bool,
    /// Whether it has tried to commit, after which its own claim may stay too.
    commits: bool,
}

/// A program while it runs.
struct Play<'p> {
    world: &'p World,
    has_lanes: bool,
    runs: Mutex<Vec<Run>>,
    /// For each call, its message and its outcome, which has the number of a run. `None` if it was dropped.
    ends: Vec<(u8, Option<anyhow::Result<Outcome<usize>>>)>,
}

#[idempotent(key = "call.id", consumer = "programs", allow_shared_consumer, coalesce = "call.lane")]
async fn with_lanes(tx: &mut Tx<'_, Db>, play: &Play<'_>, index: usize, call: &Call) -> anyhow::Result<usize> {
    let (number, script) = play.begin(index, call);
    let event = format!("{number}:event");
    tx.publish(Event::new("paid", &call.id).key(event.as_str()))?;
    play.body(tx, number, script, vec![event]).await
}

#[idempotent(key = "call.id", consumer = "programs", allow_shared_consumer, coalesce)]
async fn with_savepoints(
    tx: &mut Transaction<'_, Db>,
    play: &Play<'_>,
    index: usize,
    call: &Call,
) -> anyhow::Result<usize> {
    let (number, script) = play.begin(index, call);
    play.body(tx, number, script, Vec::new()).await
}

impl Play<'_> {
    /// Records a new run, and returns its number and its script.
    fn begin<'c>(&self, index: usize, call: &'c Call) -> (usize, &'c [Step]) {
        let mut runs = self.runs.lock().unwrap();
        let earlier = runs.iter().filter(|run| run.call == index).count();
        runs.push(Run {
            id: call.id,
            call: index,
            ..Run::default()
        });
        (runs.len() - 1, &call.scripts[earlier.min(1)])
    }

    /// Writes, and then follows the script.
    async fn body(
        &self,
        conn: &mut Conn,
        number: usize,
        script: &[Step],
        mut rows: Vec<String>,
    ) -> anyhow::Result<usize> {
        let mut saved = None;
        for (place, step) in [Step::Write].iter().chain(script).enumerate() {
            let row = format!("{number}:{place}");
            let insert = format!("INSERT INTO effects VALUES ('{row}')");
            match *step {
                Step::Write => {
                    run(conn, insert).await?;
                    rows.push(row);
                }
                Step::Savepoint => {
                    run(conn, "SAVEPOINT shared").await?;
                    saved = Some(rows.len());
                }
                Step::RollBackToSavepoint => {
                    if let (Ok(()), Some(saved)) = (run(conn, "ROLLBACK TO SAVEPOINT shared").await, saved) {
                        rows.truncate(saved);
                    }
                }
                // The databases disagree on what remains if a body has set a name twice and releases it.
                Step::ReleaseSavepoint if saved.is_some() => {}
                Step::ReleaseSavepoint => drop(run(conn, "RELEASE SAVEPOINT shared").await),
                Step::Nest { commits } => {
                    let mut nested = conn.begin().await?;
                    run(&mut nested, insert).await?;
                    if commits {
                        nested.commit().await?;
                        rows.push(row);
                    }
                }
                Step::Sql(sql) => {
                    self.note(number, sql);
                    run(conn, sql).await.ok();
                }
                Step::Fail => anyhow::bail!("refused"),
                Step::Panic => panic!("the body panics"),
            }
        }
        rows.sort();
        self.runs.lock().unwrap()[number].rows = Some(rows);
        Ok(number)
    }

    fn note(&self, number: usize, sql: &str) {
        let run = &mut self.runs.lock().unwrap()[number];
        run.commits |= ["COMMIT", "TABLE", "START TRANSACTION", "autocommit"]
            .iter()
            .any(|word| sql.contains(word));
        run.ends |= run.commits || sql.contains("ROLLBACK");
    }

    async fn deliver(&self, index: usize, call: &Call) -> Option<anyhow::Result<Outcome<usize>>> {
        let delivery = async {
            if self.has_lanes {
                Box::pin(with_lanes(&self.world.pool, self, index, call)).await
            } else {
                Box::pin(with_savepoints(&self.world.pool, self, index, call)).await
            }
        };
        let ended = idem_tests::cancelled_after(call.polls, AssertUnwindSafe(delivery).catch_unwind()).await?;
        Some(ended.unwrap_or_else(|_| Err(anyhow::anyhow!("panicked"))))
    }

    /// Makes the calls together, and then redelivers each message until it is acknowledged.
    async fn all(&mut self, calls: &[Call], limits: &str) -> anyhow::Result<()> {
        let together = calls.iter().enumerate().map(|(index, call)| self.deliver(index, call));
        let ends = self.world.at_once(together).await;
        self.ends = calls.iter().map(|call| call.id).zip(ends).collect();
        self.check().await?;
        for (call, (_, end)) in calls.iter().zip(&self.ends) {
            let is_innocent = |step: &Step| matches!(step, Step::Write | Step::Savepoint | Step::Nest { .. });
            if let Some(Err(error)) = end
                && call.scripts.iter().flatten().all(is_innocent)
            {
                anyhow::ensure!(idem::is_transient(&**error), "{call:?} has failed: {error:#}");
            }
        }
        self.check_pool(limits).await?;
        for call in calls {
            let outcome = self.deliver(self.ends.len(), &Call::plain(call.id)).await.unwrap()?;
            self.ends.push((call.id, Some(Ok(outcome))));
        }
        self.check().await
    }

    /// Compares the database with what the bodies have done and the calls have returned.
    async fn check(&self) -> anyhow::Result<()> {
        // One statement, since a dropped call may still be committing.
        let select = "SELECT id FROM effects UNION ALL SELECT aggregateid FROM outbox UNION ALL SELECT message_id FROM processed_messages";
        let mut stored = self.world.texts(select).await;
        stored.sort();
        let runs = self.runs.lock().unwrap().clone();
        let mut whole = Vec::new();
        for (number, run) in runs.iter().enumerate() {
            let rows: Vec<_> = stored
                .iter()
                .filter(|row| row.starts_with(&format!("{number}:")))
                .cloned()
                .collect();
            let has_failed = matches!(self.ends[run.call].1, Some(Err(_)));
            if run.rows.as_ref() == Some(&rows) && !has_failed {
                whole.push(number);
            } else {
                anyhow::ensure!(rows.is_empty() || run.ends, "run {number} has left {rows:?}");
            }
        }
        for (index, (id, end)) in self.ends.iter().enumerate() {
            let effects = whole.iter().filter(|number| runs[**number].id == *id).count();
            let is_claimed = stored.contains(&id.to_string());
            let is_excused = effects == 0 && runs.iter().any(|run| run.id == *id && run.commits);
            anyhow::ensure!(
                effects == usize::from(is_claimed) || is_excused,
                "message {id} has {effects} effects in {stored:?}"
            );
            let is_true = match end {
                Some(Ok(Outcome::Processed(number))) => whole.contains(number),
                Some(Ok(_)) => is_claimed,
                Some(Err(_)) | None => true,
            };
            anyhow::ensure!(is_true, "call {index} has returned {end:?} with {stored:?}");
            let count = runs.iter().filter(|run| run.call == index).count();
            anyhow::ensure!(count <= 2, "call {index} has run {count} times");
        }
        Ok(())
    }

    /// Each connection has to have its limits back, and to commit a write to the right table by itself.
    async fn check_pool(&self, limits: &str) -> anyhow::Result<()> {
        let mut connections = self.world.connections().await;
        for conn in &mut connections {
            let now: String = sqlx::query_scalar(LIMITS).fetch_one(&mut **conn).await?;
            anyhow::ensure!(
                now == limits && !conn.is_in_transaction(),
                "a connection is changed: {now}"
            );
            run(conn, "INSERT INTO effects VALUES ('probe')").await?;
        }
        let probes = self.world.texts("SELECT id FROM effects WHERE id = 'probe'").await;
        anyhow::ensure!(probes.len() == connections.len(), "a connection is in a transaction");
        Ok(())
    }
}

#[tokio::test]
async fn p1_random_shared_transactions_neither_lose_nor_repeat_a_message() {
    use idem_tests::consuming::setting;

    let recorder = recorder();
    let _recording = metrics::set_default_local_recorder(&recorder);
    let worlds = [World::new(3).await, World::new(1).await];
    let limits: String = sqlx::query_scalar(LIMITS).fetch_one(&worlds[0].pool).await.unwrap();
    let first = setting("IDEM_SEED", 1);
    for seed in first..first + setting("IDEM_TEST_PROGRAMS", 60) {
        let program = Program::new(seed);
        let world = &worlds[usize::from(program.has_one_connection)];
        world.clear().await;
        let mut play = Play {
            world,
            has_lanes: program.has_lanes,
            runs: Mutex::default(),
            ends: Vec::new(),
        };
        let played = tokio::time::timeout(Duration::from_mins(2), Box::pin(play.all(&program.calls, &limits))).await;
        if let Err(fault) = played.unwrap_or_else(|_| Err(anyhow::anyhow!("it hangs"))) {
            panic!("seed {seed}: {fault:#}\n{program:?}\n{:?}\n{:?}", play.runs, play.ends);
        }
    }
    let page = recorder.handle().render();
    let groups = total(&page, "idem_group_size_count");
    let fallbacks = total(&page, "idem_group_fallbacks_total");
    println!("{groups} groups, of which {fallbacks} were rolled back");
    assert!(0 < fallbacks && fallbacks < groups, "these programs prove too little");
}
