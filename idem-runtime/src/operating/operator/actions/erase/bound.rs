//! Keeps the keys of an erasure out of the text of its statements, which a server may log.
//!
//! An erasure puts its conditions together from many parts. So [`key`] and [`bytes`] return placeholders that carry their values,
//! and [`statement`] turns those of a finished text into parameters. No database accepts a text that still has a placeholder.

use std::collections::HashMap;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::{QueryResult, Row};
use crate::backend::statement::{Statement, Values};
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::dead_letters::queries::read_all;
use crate::protocol::autonomous::{self, Transaction};

/// Returns the placeholder for a key or an id.
pub(super) fn key(key: &str) -> String {
    format!("\0k{}\0", hex::encode(key))
}

/// Returns the placeholder for some bytes.
pub(super) fn bytes(bytes: &[u8]) -> String {
    format!("\0x{}\0", hex::encode(bytes))
}

/// Builds the condition that a column has one of these keys.
pub(super) fn among(column: &str, keys: impl IntoIterator<Item: AsRef<str>>) -> String {
    one_of(column, keys.into_iter().map(|one| key(one.as_ref())))
}

/// Replaces the placeholders of a single statement with parameters.
pub(super) fn statement(text: &str) -> Statement {
    let mut values = Values::default();
    let mut references = HashMap::new();
    let mut replaced = String::new();
    let mut parts = text.split('\0');
    while let Some(part) = parts.next() {
        replaced.push_str(part);
        if let Some(placeholder) = parts.next() {
            let reference = references.entry(placeholder);
            replaced.push_str(reference.or_insert_with(|| bind(&mut values, placeholder)));
        }
    }
    Statement {
        binds_keys: true,
        ..values.statement(replaced)
    }
}

fn bind(values: &mut Values, placeholder: &str) -> String {
    let (kind, encoded) = placeholder.split_at_checked(1).unwrap_or_default();
    let decoded = hex::decode(encoded).unwrap_or_default();
    match kind {
        "k" => values.key(&*String::from_utf8_lossy(&decoded)),
        _ => values.bytes(&decoded),
    }
}

/// Runs a query with placeholders.
pub(super) async fn query<DB: Backend>(pool: &Pool<DB>, text: &str) -> Result<QueryResult, Error> {
    // A transaction would hold SQLite's only write lock while a whole table is read.
    if DB::SYNTAX.is_embedded {
        return autonomous::run_on(pool, statement(text)).await;
    }
    let mut tx = Transaction::begin(pool).await?;
    let result = DB::query(tx.connection(), statement(text)).await;
    tx.end(result, Error::at_letters).await
}

/// Like [`query`], but reads each row.
pub(super) async fn select<DB: Backend, T>(
    pool: &Pool<DB>,
    text: &str,
    read: fn(&dyn Row) -> sqlx::Result<T>,
) -> Result<Vec<T>, Error> {
    read_all(&query(pool, text).await?, read)
}
