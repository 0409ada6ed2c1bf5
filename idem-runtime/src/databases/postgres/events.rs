//! Inserts a delivery's events in the round trip of its COMMIT, after their data was [staged](crate::databases::postgres::data).
#![cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "no events can be published"))]

use std::sync::LazyLock;

use sqlx::{PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::databases::postgres::data::{seal_and_add, seal_and_stage};
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::Template;
use crate::databases::postgres::seal::{self, Expected};

/// The seal that stages one event's payload $6 and headers $7. It is faster than one that has to unpack an array. The
/// headers have to be ASCII, because a body may have changed the client's encoding.
static SEAL_AND_STAGE_ONE: LazyLock<String> = LazyLock::new(|| {
    seal::with_staging(
        "pg_catalog.set_config('idem.data_1', pg_catalog.encode($6, 'hex'), true) IS NULL, \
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
    /// A statement for any number of events, which the server has to plan.
    Text(String),
    /// A single event, for the prepared statement [`INSERT_ONE`]. Planning would cost more than the INSERT itself.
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
            // The prepared INSERT takes a single event. Anything else is sent as text.
            [event] if may_prepare && event.headers.is_ascii() => Self::Prepared {
                constants: vec![
                    format!("'{}'", event.key_hash),
                    sql.text(&event.id),
                    sql.text(&event.topic),
                    sql.text_or_null(event.key.as_deref()),
                    sql.text(&event.name),
                    or_null(event.not_before),
                ],
                payload: event.payload.clone(),
                headers: event.headers.clone(),
            },
            _ => Self::Text(crate::backend::events::insert(sql, "", events)),
        }
    }

    /// Seals the transaction, sends the events' payloads and headers along, and adds the INSERT to the packet.
    pub(crate) async fn seal_and_add(
        self,
        conn: &mut PgConnection,
        expected: Expected<'_>,
        packet: &mut Packet<'_>,
    ) -> sqlx::Result<()> {
        match self {
            Self::Text(insert) => seal_and_add(conn, expected, &insert, packet).await,
            Self::Prepared {
                constants,
                payload,
                headers,
            } => {
                packet.execute(&INSERT_ONE, &constants);
                let sql = &SEAL_AND_STAGE_ONE;
                seal_and_stage(conn, expected, sql, |seal| seal.bind(payload).bind(headers), packet).await
            }
        }
    }
}
