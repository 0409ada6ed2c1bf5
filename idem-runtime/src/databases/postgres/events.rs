//! Inserts a delivery's events after its seal.
#![cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "no events can be published"))]

use std::sync::LazyLock;

use sqlx::{PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::backend::statement::Statement;
use crate::databases::postgres::bound;
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::Template;
use crate::databases::postgres::seal::{self, Expected};

/// The seal that stages one event's payload $6 and headers $7. The
/// headers have to be ASCII, because a body may have changed the client's encoding.
static SEAL_AND_STAGE_ONE: LazyLock<String> = LazyLock::new(|| {
    seal::before_writing(
        ", pg_catalog.set_config('idem.data_1', pg_catalog.encode($6, 'hex'), true) IS NULL, \
         pg_catalog.set_config('idem.data_2', $7, true) IS NULL",
    )
});

/// Inserts one event, whose payload and headers were stored beforehand in the settings `idem.data_1` and `idem.data_2`.
static INSERT_ONE: LazyLock<Template> = LazyLock::new(|| {
    Template::new(format!(
        "INSERT INTO outbox (key_hash, id, aggregatetype, aggregateid, type, not_before, payload, headers, published_at) \
         VALUES ($1, $2, $3, $4, $5, $6, decode(current_setting('idem.data_1'), 'hex'), \
           current_setting('idem.data_2'), {})",
        Postgres::SYNTAX.now
    ))
});

/// The INSERT of a delivery's events.
#[derive(Debug)]
pub(crate) enum EventInsert {
    Bound(Statement),
    /// A worker's single event. Its data travels with the seal, and [`INSERT_ONE`] with the COMMIT, which saves a round trip.
    Prepared {
        constants: Vec<String>,
        payload: Vec<u8>,
        headers: String,
    },
}

impl EventInsert {
    /// Builds the INSERT. `may_prepare` says whether the transaction is proven to run in a worker's own session. In
    /// any other session, a prepared statement could turn out to be missing after the body has run.
    #[cfg(feature = "outbox")]
    pub(crate) fn new(events: &[crate::backend::events::EventRow], may_prepare: bool) -> Self {
        use crate::backend::syntax::or_null;

        let sql = Postgres::SYNTAX;
        match events {
            [event] if may_prepare && event.headers.is_ascii() => Self::Prepared {
                constants: vec![
                    format!("'{}'", event.key_hash),
                    sql.literal(&event.id),
                    sql.literal(&event.topic),
                    sql.literal_or_null(event.key.as_deref()),
                    sql.literal(&event.name),
                    or_null(event.not_before),
                ],
                payload: event.payload.clone(),
                headers: event.headers.clone(),
            },
            _ => Self::Bound(crate::backend::events::insert(sql, "", events)),
        }
    }

    /// Seals the transaction unless `is_sealed`, and inserts the events or adds that to the packet. Returns the statement
    /// that brings back the body's settings, if it has changed any.
    pub(crate) async fn write(
        self,
        conn: &mut PgConnection,
        expected: Expected<'_>,
        is_sealed: bool,
        packet: &mut Packet<'_>,
    ) -> sqlx::Result<Option<String>> {
        match self {
            Self::Bound(insert) => {
                let restore = if is_sealed {
                    None
                } else {
                    expected.before_writing(conn).await?
                };
                bound::execute(conn, insert).await?;
                Ok(restore)
            }
            Self::Prepared {
                constants,
                payload,
                headers,
            } => {
                packet.execute(&INSERT_ONE, &constants);
                let sql = &SEAL_AND_STAGE_ONE;
                expected
                    .before_writing_with(conn, sql, |seal| seal.bind(payload).bind(headers))
                    .await
            }
        }
    }
}
