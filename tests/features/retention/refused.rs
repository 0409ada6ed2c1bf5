//! Claims that the database refuses to remove, because of the user's own foreign key or a trigger. The others are still
//! removed.

use std::collections::HashMap;
use std::time::Duration;

use idem::Pruner;
use idem::retention::{Archive, Pruned};
use sqlx::Pool;

use super::db::{self, Db};
use super::pruner::{WEEK, keys, many, table};

const OLD: f64 = 30.0 * 24.0 * 60.0 * 60.0;

/// Of 150 claims of three consumers, these cannot be removed.
const KEPT: [&str; 4] = ["a 1", "a 50", "b 17", "locked 3"];

async fn claims(pool: &Pool<Db>) {
    for (consumer, prefix) in [("one", "a "), ("two", "b "), ("three", "locked ")] {
        many(pool, consumer, prefix, OLD, if consumer == "three" { 3 } else { 50 }).await;
    }
    many(pool, "three", "c ", OLD, 47).await;
    sqlx::raw_sql(db::REFUSES).execute(pool).await.unwrap();
    let refer = "INSERT INTO invoices SELECT consumer, message_id FROM processed_messages WHERE message_id IN ('a 1', 'a 50', 'b 17')";
    sqlx::raw_sql(refer).execute(pool).await.unwrap();
}

fn pruner(pool: &Pool<Db>, chunk: u32) -> Pruner<Db> {
    let pruner = Pruner::new(pool).default_window(WEEK).chunk(chunk);
    pruner.pause(Duration::ZERO)
}

#[tokio::test]
async fn p12_claims_that_the_database_refuses_to_delete_do_not_block_the_others() {
    for chunk in [1, 7, 5000] {
        let (_fixture, pool) = table(1).await;
        claims(&pool).await;
        // `locked 1` and `locked 2` as well.
        let pruned = pruner(&pool, chunk).run_once().await.unwrap();
        assert_eq!((pruned.claims, pruned.refused), (144, 6), "{chunk}");
        let refusal = pruned.refusal.as_deref().unwrap();
        assert!(
            refusal.to_lowercase().contains("foreign key") || refusal.contains("it is locked"),
            "{refusal}"
        );
        assert!(pruned.to_string().contains("6 claims cannot be removed"), "{pruned}");
        let left = keys(&pool).await;
        assert_eq!(left.len(), 6, "{left:?}");
        assert!(KEPT.iter().all(|key| left.iter().any(|left| left == key)), "{left:?}");
        // Once nothing refers to them any more.
        sqlx::raw_sql("DELETE FROM invoices").execute(&pool).await.unwrap();
        sqlx::raw_sql(db::REFUSES_NO_MORE).execute(&pool).await.unwrap();
        let pruned = pruner(&pool, chunk).run_once().await.unwrap();
        assert_eq!((pruned.claims, pruned.refused), (6, 0), "{chunk}");
        assert_eq!(pruned.refusal, Pruned::default().refusal);
    }
}

/// A failed chunk stays in the table, and is not in the archive.
#[tokio::test]
async fn p12_each_removed_claim_is_archived_once_although_some_deletes_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["table", "claims.jsonl"] {
        let (_fixture, pool) = table(1).await;
        claims(&pool).await;
        let path = folder.path().join(name);
        let archive = match name {
            "table" => Archive::table(),
            _ => Archive::json_lines(&path),
        };
        let pruner = pruner(&pool, 40).archive(archive);
        for archived in [144, 0, 0] {
            assert_eq!(pruner.run_once().await.unwrap().archived, archived);
        }
        let archived: Vec<String> = if name == "table" {
            let archived = "SELECT CAST(message_id AS CHAR(100)) FROM processed_messages_archive";
            sqlx::query_scalar(archived).fetch_all(&pool).await.unwrap()
        } else {
            let text = std::fs::read_to_string(&path).unwrap();
            text.lines().map(str::to_owned).collect()
        };
        let mut times: HashMap<String, u32> = HashMap::new();
        for key in archived {
            *times.entry(key).or_default() += 1;
        }
        assert_eq!(times.len(), 144, "{name}");
        assert!(times.values().all(|times| *times == 1), "{name}: {times:?}");
    }
}
