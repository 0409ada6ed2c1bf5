//! Provokes each finding about effects, and follows its remedy.

use std::collections::BTreeSet;

use idem::doctor::{Finding, Severity};
use idem::effects::{Effect, EffectKey, Failed, Filter, Ledger, Provider, Settled};
use idem::{Delivery, idempotent};
use idem_tests::Fixture;
use idem_tests::findings::{Place, steps};
use sqlx::{Database, Executor as _, Pool};

use super::{Conn, Db};

const SMTP: Provider = Provider::once();

async fn send(_: &EffectKey) -> Result<(), Failed> {
    std::future::ready(Err(Failed::unknown("no answer"))).await
}

#[idempotent(key = id, consumer = "welcome", retain = "forever")]
async fn welcome(
    #[tx] _: &mut Conn,
    id: &str,
    #[effect(via = SMTP, call = send(key), name = "mail")] _sent: (),
) -> anyhow::Result<()> {
    Ok(())
}

async fn finds<const N: usize>(pool: &Pool<Db>, check: &str) -> [Finding; N] {
    let mut found = idem::doctor(pool).await.unwrap().findings;
    found.retain(|finding| finding.check.starts_with(check));
    found
        .try_into()
        .unwrap_or_else(|found| panic!("{}: {found:?}", Db::NAME))
}

pub(crate) async fn walk() -> BTreeSet<Place> {
    let fixture = Fixture::<Db>::new().await;
    let pool = &fixture.pool(1).await;
    assert!(idem::effects::set_namespace("test"));
    idem::migrate(pool).await.unwrap();
    let ledger = Ledger::new(pool);

    Box::pin(welcome(pool, "a")).await.unwrap_err();
    let key = ledger.list(&Filter::all(), 1).await.unwrap()[0].key;
    let [uncertain] = finds(pool, "effect").await;
    assert!(
        uncertain
            .what
            .contains(&format!("1 call of the effect `mail` (such as {key})")),
        "{uncertain}"
    );
    assert_eq!(steps(&uncertain), ["idem effects settle"]);
    assert_eq!(ledger.settle(&key, &()).await.unwrap(), Settled::Now);
    let [] = finds(pool, "effect").await;

    pool.execute("UPDATE idem_effects SET ends_at = ends_at - 3600001")
        .await
        .unwrap();
    let [stranded] = finds(pool, "effect").await;
    assert!(stranded.remedy.contains("deliver or replay them"), "{stranded}");
    assert!(Box::pin(welcome(pool, "a")).await.unwrap().is_processed());
    let [] = finds(pool, "effect").await;

    // An older program called the effect `letter`. The remedy makes the two names agree.
    let older = Effect::new("letter", SMTP, &(), async |_| anyhow::Ok(()));
    Delivery::of("welcome", "b").effect(pool, older).await.unwrap();
    let [renamed] = finds(pool, "effect-name").await;
    assert_eq!(steps(&renamed), ["name = \"letter\""]);
    pool.execute("UPDATE idem_effects SET effect = 'mail'").await.unwrap();
    let [] = finds(pool, "effect-name").await;

    // A provider with keys has not answered, and the message has not come again.
    let keyed = Provider::keyed(std::time::Duration::from_hours(24));
    let lost = Effect::new("charge", keyed, &(), async |call| send(&call.key).await);
    Delivery::of("billing", "c").effect(pool, lost).await.unwrap_err();
    let [] = finds(pool, "effect-unanswered").await;
    // The two minutes count from the end of the call's timeout, which is 20 seconds.
    pool.execute("UPDATE idem_effects SET ends_at = ends_at - 140001")
        .await
        .unwrap();
    let [unanswered] = finds(pool, "effect-unanswered").await;
    assert!(unanswered.remedy.contains("deliver or replay"), "{unanswered}");
    let again = Effect::new("charge", keyed, &(), async |_| anyhow::Ok(()));
    Delivery::of("billing", "c").effect(pool, again).await.unwrap();
    let [] = finds(pool, "effect-unanswered").await;

    let lose_commits = match Db::NAME {
        "PostgreSQL" => Some("SET synchronous_commit = off"),
        "SQLite" => Some("PRAGMA synchronous = OFF"),
        // MySQL's setting is global.
        _ => None,
    };
    if let Some(statement) = lose_commits {
        pool.execute(statement).await.unwrap();
        let findings = idem::doctor(pool).await.unwrap().findings;
        let finding = findings
            .iter()
            .find(|finding| finding.what.contains("`synchronous"))
            .unwrap();
        assert!(
            finding.severity == Severity::Error && finding.what.ends_with("happens twice"),
            "{finding}"
        );
    }
    [uncertain, stranded, renamed, unanswered]
        .iter()
        .map(Finding::place)
        .collect()
}
