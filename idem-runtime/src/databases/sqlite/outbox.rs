//! The statements on the outbox on SQLite.

use crate::backend::outbox::{Notifications, OutboxQueries, OutboxSql};

impl OutboxQueries for sqlx::Sqlite {
    const OUTBOX: &OutboxSql = &OutboxSql {
        by_index: "",
        impatient_select: "SELECT",
        force_index: |_| String::new(),
        delete: |table, condition| format!("DELETE FROM {table} WHERE {condition}"),
        event_size: "length(o.payload) + length(CAST(o.headers AS BLOB))",
        resent_key_hash: || "o.key_hash".to_owned(),
        // No row lock is needed, because on SQLite the transaction already holds the only write lock.
        lock_sent: |_| "SELECT 1".to_owned(),
        // The relay need not track open transactions: SQLite has one writer at a time, so events commit in the order of
        // their positions.
        writers: None,
        schemas: None,
    };

    const NOTIFICATIONS: Option<Notifications<Self>> = None;
}
