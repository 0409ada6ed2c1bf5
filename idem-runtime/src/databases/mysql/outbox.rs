//! The statements on the outbox on MySQL and MariaDB.

use crate::backend::outbox::{Notifications, OutboxQueries, OutboxSql, Writers};
use crate::databases::mysql::syntax::through_gate;

impl OutboxQueries for sqlx::MySql {
    const OUTBOX: &OutboxSql = &OutboxSql {
        by_index: "",
        impatient_select: "/*M!100102 SET STATEMENT lock_wait_timeout = 1 FOR */ SELECT /*+ SET_VAR(lock_wait_timeout = 1) */",
        force_index: |index| format!("FORCE INDEX ({index})"),
        // Force the primary key, because MySQL would otherwise scan a small table. It still scans unless the condition
        // names a column outside the key, hence `key_hash IS NOT NULL`. Turn `sql_safe_updates` off, because MariaDB
        // would refuse this form of DELETE for several keys.
        delete: |table, condition| {
            format!(
                "/*M!100102 SET STATEMENT sql_safe_updates = 0 FOR */ \
                 DELETE o FROM {table} o FORCE INDEX (PRIMARY) WHERE {condition} AND o.key_hash IS NOT NULL"
            )
        },
        event_size: "octet_length(o.payload) + octet_length(o.headers)",
        resent_key_hash: || through_gate("", "o.key_hash"),
        lock_sent: |condition| format!("SELECT 1 FROM idem_outbox_sent WHERE {condition} FOR UPDATE"),
        // Find out whether open transactions may still commit events. Each transaction that publishes holds a shared
        // lock on one of two rows in `idem_outbox_gates`, so a row (a gate) that cannot be locked stands for all its
        // writers. If several servers assign positions, as in a Galera cluster, positions do not ascend and the locks
        // are on other nodes, so no gate counts as free.
        writers: Some(Writers {
            select: "SELECT gate FROM idem_outbox_gates WHERE @@GLOBAL.auto_increment_increment = 1 FOR UPDATE SKIP LOCKED",
            read: |row| Ok(row.number(0)?.to_string()),
            names: |free| {
                let gates = ["0", "1"].into_iter().map(str::to_owned);
                gates.filter(|gate| !free.contains(gate)).collect()
            },
            renamed: None,
        }),
        schemas: None,
    };

    const NOTIFICATIONS: Option<Notifications<Self>> = None;
}
