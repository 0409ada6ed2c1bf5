//! Provokes each finding about the outbox, and follows its remedy.

use std::collections::BTreeSet;
use std::time::Duration;

use idem::doctor::{Finding, Severity};
use idem::outbox::{Filter, State};
use idem::{Event, Outbox};
use idem_tests::findings::{Place, steps};
use idem_tests::{Fixture, Picky};
use sqlx::{Database, Pool};

use super::Db;
use super::letters::{Guest, run};

pub(crate) async fn walk() -> BTreeSet<Place> {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    let mut walk = Walk {
        outbox: Outbox::new(&pool),
        owner: pool,
        max_age: Duration::from_hours(72),
        walked: BTreeSet::new(),
    };
    walk.tables().await;
    walk.events().await;
    walk.settings().await;
    if Db::NAME != "SQLite" {
        walk.rights(&fixture).await;
    }
    walk.walked
}

struct Walk {
    owner: Pool<Db>,
    outbox: Outbox<Db>,
    max_age: Duration,
    walked: BTreeSet<Place>,
}

fn is_of_the_outbox(finding: &Finding) -> bool {
    // `engines` lists any table of the database.
    finding.check.starts_with("outbox") || finding.what.contains("outbox") && finding.check != "engines"
}

impl Walk {
    /// Asserts that a relay's doctor says exactly these things about the outbox.
    async fn finds<const N: usize>(&mut self, texts: [&str; N]) -> [Finding; N] {
        let relay = self.outbox.relay(Picky::refusing("")).max_age(self.max_age);
        let mut found = Box::pin(relay.doctor()).await.unwrap().findings;
        found.retain(is_of_the_outbox);
        for (finding, text) in found.iter().zip(texts) {
            assert!(finding.what.contains(text), "{}: {text}: {finding}", Db::NAME);
            self.walked.insert(finding.place());
        }
        found
            .try_into()
            .unwrap_or_else(|found| panic!("{}: {texts:?}: {found:?}", Db::NAME))
    }

    /// The severities of what the doctor of any other program says about the outbox.
    async fn others_find(pool: &Pool<Db>) -> Vec<Severity> {
        let found = Box::pin(idem::doctor(pool)).await.unwrap().findings;
        let found = found.into_iter().filter(is_of_the_outbox);
        found.map(|finding| finding.severity).collect()
    }

    async fn mend(&mut self, harm: &str, text: &str) {
        run(&self.owner, harm).await;
        let [finding] = self.finds([text]).await;
        assert_eq!(finding.severity, Severity::Error);
        for step in steps(&finding) {
            run(&self.owner, step).await;
        }
        self.finds([]).await;
    }

    async fn tables(&mut self) {
        let pool = &self.owner.clone();
        run(pool, "CREATE TABLE outbox (of_another_program int)").await;
        assert_eq!(Self::others_find(pool).await, []);
        run(pool, "DROP TABLE outbox").await;
        let [missing] = self
            .finds(["`outbox`, `idem_outbox_blocks`, `idem_outbox_sent` cannot"])
            .await;
        assert_eq!(steps(&missing), ["Outbox::migrate"]);
        self.outbox.migrate().await.unwrap();
        self.finds([]).await;
        run(pool, "DROP TABLE outbox").await;
        assert_eq!(Self::others_find(pool).await, [Severity::Error]);
        self.outbox.migrate().await.unwrap();
        self.mend("ALTER TABLE outbox DROP COLUMN not_before", "relays need: not_before")
            .await;
        let harms: &[_] = match Db::NAME {
            "PostgreSQL" => &[
                ("ALTER TABLE outbox ALTER position SET CACHE 20", "caches 20"),
                ("ALTER TABLE outbox SET UNLOGGED", "is unlogged"),
            ],
            "MySQL" => &[
                ("ALTER TABLE idem_outbox_gates ENGINE = MEMORY", "is MEMORY"),
                ("DELETE FROM idem_outbox_gates WHERE gate = 1", "its two rows"),
                ("DROP TABLE idem_outbox_gates", "its two rows"),
            ],
            _ => &[],
        };
        for (harm, text) in harms {
            self.mend(harm, text).await;
        }
    }

    async fn events(&mut self) {
        let pool = &self.owner.clone();
        let outbox = self.outbox.clone();
        let wait = async |minutes: u32| {
            let update = format!("UPDATE outbox SET published_at = published_at - {minutes} * 60000");
            run(pool, &update).await;
        };
        let mut transaction = pool.begin().await.unwrap();
        for name in ["placed", "shipped"] {
            idem::publish(&mut transaction, Event::new(name, &1).key(7))
                .await
                .unwrap();
        }
        transaction.commit().await.unwrap();
        wait(1).await;
        let [unowned] = self.finds(["16 of the 16 ranges of ordering keys"]).await;
        assert_eq!(steps(&unowned), ["Outbox::relay"]);

        let hour = Duration::from_hours(1);
        let picky = || outbox.relay(Picky::refusing("placed")).backoff(hour, hour);
        picky().flush().await.unwrap();
        // As if the relay were still running.
        let own = async |time: u64| run(pool, &format!("UPDATE idem_leases SET ends_at = {time}")).await;
        own(1 << 60).await;
        let [refused] = self
            .finds(["1 event that could not be sent because the broker refused"])
            .await;
        assert_eq!(steps(&refused)[1], "idem outbox retry --state refused");
        assert_eq!(outbox.retry(&Filter::all().state(State::Refused)).await.unwrap(), 1);
        own(0).await;
        picky().attempts(1).flush().await.unwrap();
        own(1 << 60).await;
        wait(4).await;
        let [lag, dead] = self.finds(["although relays are running", "1 dead letter"]).await;
        assert!(dead.what.ends_with("block 1 key"), "{dead}");
        assert_eq!(steps(&lag), ["idem outbox list"]);
        assert!(outbox.list(&Filter::all(), 1).await.unwrap()[0].holds_key);
        assert_eq!(steps(&dead)[1], "idem outbox retry --state dead");
        assert_eq!(outbox.retry(&Filter::all().state(State::Dead)).await.unwrap(), 1);
        own(0).await;
        assert_eq!(outbox.relay(Picky::refusing("")).flush().await.unwrap(), 2);
        self.finds([]).await;
    }

    async fn settings(&mut self) {
        let pool = &self.owner.clone();
        // `billing` keeps claims for seven days, and its broker redelivers for four.
        self.max_age += Duration::from_secs(1);
        let [age] = self.finds(["`billing` keeps claims for only 3d beyond"]).await;
        assert!(age.remedy.starts_with("lower `Relay::max_age` to 3d;"), "{age}");
        self.max_age = Duration::from_hours(72);
        self.finds([]).await;

        let lose_commits = match Db::NAME {
            "PostgreSQL" => "SET synchronous_commit = off",
            "SQLite" => "PRAGMA synchronous = OFF",
            _ => {
                run(pool, "SET auto_increment_increment = 3").await;
                let [servers] = self.finds(["`auto_increment_increment` is 3"]).await;
                run(pool, &format!("SET {}", steps(&servers)[0])).await;
                self.finds([]).await;
                // MySQL's setting for commits is global.
                return;
            }
        };
        run(pool, lose_commits).await;
        let findings = Box::pin(idem::doctor(pool)).await.unwrap().findings;
        let finding = findings
            .iter()
            .find(|finding| finding.what.contains("`synchronous"))
            .unwrap();
        assert!(finding.what.contains("have already been sent"), "{finding}");
    }

    async fn rights(&mut self, fixture: &Fixture<Db>) {
        let owner = &self.owner.clone();
        let guest = Guest::new(fixture, owner, idem::sql::OUTBOX_TABLES).await;
        let user = &guest.name;
        self.outbox = Outbox::new(&guest.pool);
        for table in ["outbox", "idem_outbox_sent"] {
            run(owner, &format!("REVOKE UPDATE ON {table} FROM {user}")).await;
        }
        if Db::NAME == "MySQL" {
            self.mend("DO 0", "lacks SELECT, UPDATE on `idem_outbox_gates`").await;
        }
        let revoke = format!("REVOKE DELETE ON outbox FROM {user}");
        self.mend(&revoke, "lacks DELETE on `outbox`").await;

        let mut transaction = guest.pool.begin().await.unwrap();
        idem::publish(&mut transaction, Event::new("placed", &1)).await.unwrap();
        transaction.commit().await.unwrap();
        let relay = self.outbox.relay(Picky::refusing("")).keep_sent(Duration::ZERO);
        assert_eq!(relay.flush().await.unwrap(), 1, "these rights are enough");

        run(owner, &revoke).await;
        assert_eq!(Self::others_find(&guest.pool).await, [Severity::Note]);
        guest.remove(owner).await;
    }
}
