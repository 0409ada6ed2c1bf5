//! Inserts a delivery's events in the round trip of its COMMIT, after their data was [staged](crate::postgres::data).
#![cfg_attr(not(feature = "outbox"), allow(dead_code, reason = "no events can be published"))]

use std::sync::LazyLock;

use sqlx::{PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::postgres::data::{stage_after_body, stage_pair};
use crate::postgres::packet::Packet;
use crate::postgres::query::Template;
use crate::postgres::seal::Settings;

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

    /// Sends the events' payloads and headers ahead. Returns the INSERT that reads them, and the settings that the
    /// handler's body has left.
    pub(crate) async fn stage(self, conn: &mut PgConnection) -> sqlx::Result<(StagedInsert, Settings)> {
        match self {
            Self::Text(insert) => {
                let (insert, settings) = stage_after_body(conn, &insert).await?;
                Ok((StagedInsert::Text(insert), settings))
            }
            Self::Prepared {
                constants,
                payload,
                headers,
            } => {
                let settings = stage_pair(conn, &payload, &headers).await?;
                Ok((StagedInsert::Prepared(constants), settings))
            }
        }
    }
}

/// An [`EventInsert`] whose data the server already has.
pub(crate) enum StagedInsert {
    Text(String),
    Prepared(Vec<String>),
}

impl StagedInsert {
    pub(crate) fn add_to(self, packet: &mut Packet<'_>) {
        match self {
            Self::Text(insert) => packet.push(insert),
            Self::Prepared(constants) => packet.execute(&INSERT_ONE, &constants),
        }
    }
}
