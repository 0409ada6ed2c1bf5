//! The statements on the outbox on PostgreSQL, and LISTEN.

use std::time::Duration;

use event_listener::Event;
use sqlx::postgres::{PgListener, PgPoolOptions};
use sqlx::{AssertSqlSafe, Executor as _, PgPool, Postgres};

use crate::backend::outbox::{Notifications, OutboxQueries, OutboxSql, Schemas, Writers};
use crate::backend::query::Query as _;
use crate::backend::route::tenant_of;
use crate::databases::postgres::inbox::BY_INDEX;
use crate::databases::postgres::pooler;
use crate::databases::postgres::query::BOUND;
use crate::databases::postgres::query::quote;
use crate::features::inbox::readers;
use crate::util::backoff::Backoff;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{sleep, timeout};

/// The start of a notification's payload, if it is only meant for the relays of the tenant whose name follows. All schemas
/// of a database share the channel.
const FOR_TENANT: &str = "tenant ";

impl OutboxQueries for Postgres {
    const OUTBOX: &OutboxSql = &OutboxSql {
        by_index: BY_INDEX,
        impatient_select: "SET LOCAL lock_timeout = 200; SELECT",
        force_index: |_| String::new(),
        delete: |table, condition| format!("DELETE FROM {table} WHERE {condition}"),
        event_size: "octet_length(o.payload) + octet_length(o.headers)",
        resent_key_hash: || "o.key_hash".to_owned(),
        // Use an advisory lock, because locking the rows would need the right to update them. The lock's number is
        // arbitrary.
        lock_sent: |_| "SELECT pg_advisory_xact_lock(7236838, 'idem_outbox_sent'::regclass::oid::int)".to_owned(),
        // Find the transactions that have written to the outbox by their lock on the table:
        // <https://www.postgresql.org/docs/current/view-pg-locks.html>
        writers: Some(Writers {
            select: "SELECT CASE WHEN pid IS NULL THEN 'prepared' ELSE virtualtransaction END FROM pg_catalog.pg_locks \
                WHERE relation = 'outbox'::regclass AND mode = 'RowExclusiveLock' \
                AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())",
            read: |row| row.text(0),
            names: |writers| writers.into_iter().collect(),
            renamed: Some("prepared"),
        }),
        schemas: Some(Schemas {
            others: || format!("{BOUND}; {OTHERS}"),
            without_relay,
            shared_leases: SHARED_LEASES,
        }),
    };

    const NOTIFICATIONS: Option<Notifications<Self>> = Some(Notifications {
        // NOTIFY is not sent in the delivery's transaction, because its lock would serialise all commits of the server.
        // The commit waits for that lock. The server has to give up before the client does, because a session that waits does
        // not notice that its client has gone.
        notify: |tenant| {
            let payload = tenant.map_or_default(|tenant| format!("{FOR_TENANT}{tenant}"));
            format!("NOTIFY idem_outbox, {}; SET LOCAL lock_timeout = 500", quote(&payload))
        },
        notify_inbox: |payload| format!("NOTIFY idem_inbox, {}; SET LOCAL lock_timeout = 500", quote(payload)),
        listen: |pool, wakeup, deadline| {
            Box::pin(async move {
                // Back off while listening keeps failing, as it does on a server that has no connection to spare.
                let backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));
                let mut failures = 0_u32;
                loop {
                    erased(listen(pool, wakeup, deadline, &mut failures)).await;
                    sleep(backoff.delay(failures)).await;
                    failures = failures.saturating_add(1);
                }
            })
        },
    });
}

/// Selects the other schemas that have an outbox to which this user may publish. It selects none if the search path
/// names a specific schema, because such a pool serves one tenant or service and is not responsible for the others.
const OTHERS: &str = "SELECT quote_ident(nspname) FROM pg_catalog.pg_class AS blocks \
    JOIN pg_catalog.pg_namespace AS n ON n.oid = blocks.relnamespace \
    WHERE (current_schema() = 'public' OR current_setting('search_path') = '\"$user\", public') \
      AND blocks.relname = 'idem_outbox_blocks' AND has_schema_privilege(n.oid, 'USAGE') \
      AND 3 = (SELECT count(*) FROM pg_catalog.pg_class AS c WHERE c.relnamespace = n.oid \
        AND c.relname IN ('outbox', 'idem_outbox_blocks', 'idem_leases') AND has_table_privilege(c.oid, 'SELECT') \
        AND (c.relname <> 'outbox' OR has_table_privilege(c.oid, 'INSERT') AND c.oid IS DISTINCT FROM to_regclass('outbox')::oid)) \
    ORDER BY 1";

const SHARED_LEASES: &str = "SELECT blocks.relnamespace::regnamespace::text, leases.relnamespace::regnamespace::text \
    FROM pg_catalog.pg_class AS blocks, pg_catalog.pg_class AS leases \
    WHERE blocks.oid = to_regclass('idem_outbox_blocks') AND leases.oid = to_regclass('idem_leases') \
      AND blocks.relnamespace <> leases.relnamespace AND EXISTS (\
        SELECT FROM pg_catalog.pg_class AS other WHERE other.relname = 'idem_outbox_blocks' AND other.oid <> blocks.oid \
          AND NOT EXISTS (SELECT FROM pg_catalog.pg_class AS own \
            WHERE own.relname = 'idem_leases' AND own.relnamespace = other.relnamespace AND own.oid <> leases.oid))";

fn without_relay(schemas: &[String], due_for: u32) -> String {
    let sql = Postgres::SYNTAX;
    let now = sql.now;
    let selects = schemas.iter().map(|schema| {
        format!(
            "SELECT {} WHERE NOT EXISTS (SELECT FROM {schema}.idem_leases WHERE name LIKE 'outbox %' AND ends_at > {now}) \
             AND EXISTS (SELECT FROM {schema}.outbox o LEFT JOIN {schema}.idem_outbox_blocks b ON b.position = o.position \
               WHERE greatest(o.published_at, o.not_before) < {now} - {due_for} \
                 AND (b.position IS NULL OR b.due_at IS NOT NULL))",
            sql.literal(schema),
        )
    });
    format!("{BOUND}; {}", selects.collect::<Vec<_>>().join("; "))
}

/// Listens on a connection outside the user's pool, and passes each notification on to `wakeup` or to the inboxes. It only
/// ever returns `None`, when that connection fails or does not answer within `deadline`. Resets `failures` once it listens.
async fn listen(pool: &PgPool, wakeup: &Event, deadline: Duration, failures: &mut u32) -> Option<!> {
    let options = (*pool.connect_options()).clone();
    // Never listen behind a pooler, where notifications would go to whichever client has the session. If the test for a
    // pooler fails, return, so that the caller retries.
    if pooler::is_present(&options).await.ok()? {
        return std::future::pending().await;
    }
    let listener_pool = PgPoolOptions::new().max_lifetime(None).idle_timeout(None);
    let listener_pool = listener_pool.acquire_timeout(deadline).connect_lazy_with(options);
    let mut listener = PgListener::connect_with(&listener_pool).await.ok()?;
    subscribe(&mut listener, "idem_inbox", deadline).await?;
    subscribe(&mut listener, "idem_outbox", deadline).await?;
    *failures = 0;
    // Wake all relays, because events may have been published while nobody listened.
    wakeup.notify(usize::MAX);
    loop {
        let Ok(received) = timeout(3 * deadline, listener.try_recv()).await else {
            // While the channels are quiet, repeat LISTEN as a heartbeat. The server ignores the repetition, but its
            // answer shows that the connection is alive.
            subscribe(&mut listener, "idem_outbox", deadline).await?;
            continue;
        };
        let notification = received.ok()??;
        if notification.channel() == "idem_inbox" {
            readers::note_notification(notification.payload());
        } else if !is_for_another_tenant(pool, notification.payload()) {
            wakeup.notify(usize::MAX);
        }
    }
}

fn is_for_another_tenant(pool: &PgPool, payload: &str) -> bool {
    match (payload.strip_prefix(FOR_TENANT), tenant_of(pool)) {
        (Some(named), Some(own)) => named != own.name(),
        _ => false,
    }
}

async fn subscribe(listener: &mut PgListener, channel: &str, deadline: Duration) -> Option<()> {
    let listen = listener.execute(AssertSqlSafe(format!("LISTEN {channel}")));
    timeout(deadline, listen).await.ok()?.ok().map(drop)
}
