//! Provokes each finding about the side tables and their letters, and follows its remedy.

use std::collections::BTreeSet;

use idem::doctor::{Finding, Severity, doctor_with};
use idem::failures::Filter;
use idem::retention::{Retain, Windows};
use idem::sql::SideTable;
use idem::{DeadLetters, Delivery, Pruner, Received, idempotent};
use idem_tests::Fixture;
use idem_tests::findings::{Place, steps};
use sqlx::{AssertSqlSafe, Database, Pool};

use super::{Conn, Db};

#[idempotent(key = id, consumer = "billing", retain = "7d", redelivery = "4d", attempts = 2, letter_retain = "30d")]
async fn bill(#[tx] tx: &mut Conn, id: &str, sql: &'static str) -> anyhow::Result<()> {
    sqlx::raw_sql(sql).execute(tx).await?;
    Ok(())
}

pub(crate) async fn walk() -> BTreeSet<Place> {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(1).await;
    idem::migrate(&pool).await.unwrap();
    let mut walk = Walk {
        pool,
        windows: Windows::of_handlers(),
        walked: BTreeSet::new(),
    };
    walk.tables().await;
    walk.letters().await;
    if Db::NAME != "SQLite" {
        walk.rights(&fixture).await;
    }
    walk.walked
}

pub(super) async fn run(pool: &Pool<Db>, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.expect(sql);
}

struct Walk {
    pool: Pool<Db>,
    windows: Windows,
    walked: BTreeSet<Place>,
}

impl Walk {
    /// Asserts that the doctor says exactly these things about letters.
    async fn finds<const N: usize>(&mut self, texts: [&str; N]) -> [Finding; N] {
        let mut found = doctor_with(&self.pool, &self.windows).await.unwrap().findings;
        found.retain(|finding| {
            finding.check.starts_with("letter") || ["side-tables", "rights"].contains(&finding.check)
        });
        for (finding, text) in found.iter().zip(texts) {
            assert!(finding.what.contains(text), "{}: {text}: {finding}", Db::NAME);
            self.walked.insert(finding.place());
        }
        found
            .try_into()
            .unwrap_or_else(|found| panic!("{}: {texts:?}: {found:?}", Db::NAME))
    }

    async fn mend(&mut self, text: &str, owner: &Pool<Db>) {
        let [finding] = self.finds([text]).await;
        assert_eq!(finding.severity, Severity::Error);
        for step in steps(&finding) {
            run(owner, step).await;
        }
        self.finds([]).await;
    }

    async fn tables(&mut self) {
        let pool = &self.pool.clone();
        for table in idem::sql::SIDE_TABLES {
            run(pool, &format!("DROP TABLE {}", table.name)).await;
        }
        let [missing] = self
            .finds(["`idem_attempts`, `idem_dead_letters`, `idem_leases`, `idem_effects` cannot"])
            .await;
        assert_eq!(steps(&missing), ["idem::migrate(&pool)"]);
        idem::migrate(pool).await.unwrap();
        self.finds([]).await;
        for column in ["last_at", "corrected"] {
            run(pool, &format!("ALTER TABLE idem_dead_letters DROP COLUMN {column}")).await;
        }
        self.mend("need: last_at, corrected", pool).await;
        if Db::NAME == "MySQL" {
            run(pool, "ALTER TABLE idem_leases ENGINE = MEMORY").await;
            self.mend("`idem_leases` is MEMORY", pool).await;
        }
    }

    async fn letters(&mut self) {
        let pool = &self.pool.clone();
        let letters = DeadLetters::new(pool);
        let all = Filter::all();
        let received = Received::new("");
        let put = async |delivery| letters.put(delivery, &received, "refused").await.unwrap();
        let of = |key| Delivery::of("billing", key);

        put(of("a")).await;
        letters.replay(&all).await.unwrap();
        let [marked] = self.finds(["1 dead letter (first id 1) marked for replay"]).await;
        assert_eq!(steps(&marked), ["idem::DeadLetters::worker"]);
        let worker = DeadLetters::worker(pool).on("billing", async |letter| bill(letter.source(), "a", "fails").await);
        assert_eq!(worker.run_once().await.unwrap().failed, 1);
        letters.replay(&all).await.unwrap();
        self.finds([]).await;
        run(pool, "UPDATE idem_leases SET ends_at = ends_at - 61000").await;
        self.finds(["marked for replay"]).await;
        worker.run_once().await.unwrap();

        put(of("account").version(1)).await;
        letters.put_without_key("billing", &received, "no key").await.unwrap();
        run(pool, "UPDATE idem_dead_letters SET last_at = last_at - 2600000000").await;
        self.finds([]).await;
        run(pool, "UPDATE idem_dead_letters SET last_at = last_at - 86400000").await;
        let [overdue] = self.finds(["over a day ago (window 30d)"]).await;
        assert_eq!(steps(&overdue), ["idem::Pruner"]);
        assert_eq!(Pruner::new(pool).run_once().await.unwrap().letters, 3);

        for key in ["= 'b'", "<> 'b'"] {
            run(pool, "DELETE FROM processed_messages").await;
            put(Delivery::with_business_key("billing", "b", "invoice")).await;
            self.finds([]).await;
            run(pool, &format!("DELETE FROM processed_messages WHERE message_id {key}")).await;
            let [unclaimed] = self.finds(["whose claim was removed"]).await;
            assert_eq!(steps(&unclaimed), ["idem dead drop"]);
            letters.discard(&all).await.unwrap();
        }

        put(Delivery::of("gone", "a")).await;
        self.finds(["personal data", "no handler"]).await;
        self.windows = Windows::of_handlers().letter_window("gone", Retain::Forever);
        let [unknown] = self.finds(["no handler"]).await;
        assert_eq!(steps(&unknown), ["idem dead drop"]);
        letters.discard(&all).await.unwrap();
        self.finds([]).await;
    }

    async fn rights(&mut self, fixture: &Fixture<Db>) {
        let owner = &self.pool.clone();
        let guest = Guest::new(fixture, owner, idem::sql::SIDE_TABLES).await;
        let user = &guest.name;
        self.pool = guest.pool.clone();
        for (rights, table, fails) in [
            ("SELECT, DELETE", "idem_attempts", true),
            ("SELECT", "idem_dead_letters", true),
            ("INSERT, UPDATE", "idem_leases", false),
        ] {
            run(owner, &format!("REVOKE {rights} ON {table} FROM {user}")).await;
            let outcome = bill(Received::new("").on(owner), "c", "SELECT 1").await;
            assert!(outcome.unwrap().is_processed(), "the last round has pruned the claim");
            run(owner, "UPDATE processed_messages SET processed_at = '2001-01-01'").await;
            assert_eq!(Pruner::new(&self.pool).run_once().await.is_err(), fails);
            self.mend(&format!("lacks {rights} on `{table}`"), owner).await;
        }
        guest.remove(owner).await;
    }
}

/// A user who may read and write the claims and some side tables, and owns nothing.
pub(super) struct Guest {
    pub(super) name: String,
    pub(super) pool: Pool<Db>,
}

impl Guest {
    pub(super) async fn new(fixture: &Fixture<Db>, owner: &Pool<Db>, tables: &[SideTable]) -> Self {
        let home = fixture.name();
        let name = fixture.name()[..24].to_owned();
        let create = match Db::NAME {
            "MySQL" => format!("CREATE USER {name} IDENTIFIED BY 'secret'"),
            _ => format!("CREATE USER {name} PASSWORD 'secret'; GRANT USAGE ON SCHEMA {home} TO {name}"),
        };
        run(owner, &create).await;
        for table in tables.iter().map(|table| table.name).chain(["processed_messages"]) {
            let grant = format!("GRANT SELECT, INSERT, UPDATE, DELETE ON {table} TO {name}");
            run(owner, &grant).await;
        }
        let (scheme, rest) = fixture.url.split_once("://").unwrap();
        let url = format!("{scheme}://{name}:secret@{}", rest.split_once('@').unwrap().1);
        let pool = fixture.options(1).connect(&url).await.unwrap();
        Self { name, pool }
    }

    pub(super) async fn remove(&self, owner: &Pool<Db>) {
        self.pool.close().await;
        if Db::NAME != "MySQL" {
            run(owner, &format!("DROP OWNED BY {}", self.name)).await;
        }
        run(owner, &format!("DROP USER {}", self.name)).await;
    }
}
