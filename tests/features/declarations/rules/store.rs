//! A database, and the starts of sketched programs on it.

use idem::declarations::{DeclareError, Refusal};
use idem::doctor::Finding;
use idem::internal::{Member, Program};
use idem::operator::Actions;
use idem::replicas::{Presence, Report};
use idem::{Claimed, DeadLetters};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Pool};

use super::Db;
use crate::sketch::{Sketch, service};

pub(super) struct Store {
    pub(super) pool: Pool<Db>,
    _fixture: Fixture<Db>,
}

/// A process that has started, and reports.
pub(super) struct Running(Member<Db>);

impl Running {
    pub(super) async fn report(&self, presence: Presence) {
        let mut report = Report::default();
        report.is_declared = true;
        self.0.report(presence, &report).await.unwrap();
    }
}

impl Store {
    pub(super) async fn new() -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(4).await;
        if fixture.url.starts_with("sqlite") {
            sqlx::raw_sql("PRAGMA journal_mode = WAL").execute(&pool).await.unwrap();
        }
        DeadLetters::new(&pool).migrate().await.unwrap();
        Self {
            pool,
            _fixture: fixture,
        }
    }

    /// Forgets everything, which is faster than creating another database.
    pub(super) async fn clear(&self) {
        for table in [
            "processed_messages",
            "idem_declarations",
            "idem_changes",
            "idem_processes",
        ] {
            self.execute(&format!("DELETE FROM {table}")).await;
        }
    }

    /// Clears the store, and lets a service with these handlers start and process a message.
    pub(super) async fn begin_with(&self, handlers: &[Sketch]) {
        self.clear().await;
        self.start(&service(handlers)).await;
        for handler in handlers {
            self.claim(&handler.consumer, "1").await;
        }
    }

    pub(super) async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Returns whether the key was new.
    pub(super) async fn claim(&self, consumer: &str, key: &str) -> bool {
        let Claimed::Fresh(claim) = idem::claim(&self.pool, consumer, key).await.unwrap() else {
            return false;
        };
        claim.commit().await.unwrap();
        true
    }

    pub(super) async fn try_start(&self, program: &Program) -> Result<Vec<Finding>, Refusal> {
        match program.start(&self.pool).await {
            Ok(started) => Ok(started.findings),
            Err(DeclareError::Refused(refusal)) => Err(refusal),
            Err(error) => panic!("{error:?}"),
        }
    }

    /// Starts a program, and returns its findings as text.
    pub(super) async fn start(&self, program: &Program) -> String {
        let findings = self.try_start(program).await.unwrap();
        findings.iter().map(Finding::to_string).collect()
    }

    /// Like [`refusal`](Self::refusal), but does not wait for a running process to fall silent.
    pub(super) async fn check_refused(&self, program: &Program) -> Refusal {
        match program.check(&self.pool).await {
            Err(DeclareError::Refused(refusal)) => refusal,
            other => panic!("{other:?}"),
        }
    }

    pub(super) async fn refusal(&self, program: &Program) -> Refusal {
        self.try_start(program).await.expect_err("the program has started")
    }

    /// Starts a program that is refused at first, with the names from its refusal.
    pub(super) async fn start_accepting(&self, program: &Program) {
        let mut program = program.clone();
        program.accepted = self.refusal(&program).await.changes;
        self.start(&program).await;
    }

    /// Starts a program, and reports it as running.
    pub(super) async fn run(&self, program: &Program) -> Running {
        let running = Running(Member::new(&self.pool, &program.namespace, Vec::new()));
        let mut program = program.clone();
        program.process = Some(running.0.id());
        self.start(&program).await;
        running.report(Presence::Running).await;
        // The row stays live however long the test takes.
        let id = running.0.id();
        self.execute(&format!(
            "UPDATE idem_processes SET seen_at = seen_at + 3600000 WHERE id = {id}"
        ))
        .await;
        running
    }

    pub(super) fn actions(&self) -> Actions<Db> {
        Actions::new(&self.pool, "a test")
    }
}
