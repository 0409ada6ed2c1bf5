//! Builds and runs the statements that claim, and passes their values.

use std::collections::HashSet;
use std::fmt::Write as _;

use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Postgres, Row as _};

use crate::backend::claims::{ClaimOptions, Row};
use crate::backend::options::GroupOptions;
use crate::backend::syntax::or_null;
use crate::backend::transactions::kept_sessions::PipelinedBegin;
use crate::backend::transactions::{Wait, next_nonce};
use crate::databases::postgres::kept_session::KeptSession;
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::{
    BoundQuery, QueryResult, Template, desynced, disagrees, fetch_own, query, quote,
};
use crate::databases::postgres::seal::SEAL;
use crate::databases::postgres::tx_state::{COLUMNS, KEEPS_KEYS, SESSION_COLUMNS, TxState, claim_savepoint};
use crate::databases::postgres::{group, wait};
use crate::util::codes::Unfit;
use crate::util::sqlx_internals::nesting;

/// A statement that inserts or updates claims. It is a SELECT over the write, so that it returns a row even for a
/// duplicate. That row has the nonce, a number which proves that the result belongs to this statement.
pub(super) struct Claiming(Template);

/// The three columns of the transaction state that follow [`SESSION_COLUMNS`]. They also restore the session's own timeouts, so that the
/// handler's statements do not run with the claim's.
const STATE_COLUMNS: &str = "coalesce(current_setting('idem.mark', true), ''), \
     coalesce(current_setting('client_connection_check_interval', true) <> '0', false), \
     set_config('lock_timeout', split_part(current_setting('idem.waits'), ' ', 1), true) || \
     set_config('statement_timeout', split_part(current_setting('idem.waits'), ' ', 2), true) || \
     set_config('idem.mark', ($1::int8)::text, true)";

/// An expression that lists the inserted keys in one text, each preceded by its length in bytes. It is not an array,
/// because sqlx 0.9.0 fails to decode some keys in a plain-text array.
const KEYS: &str = "coalesce(string_agg(concat(octet_length(message_id), ':', message_id), ''), '')";

/// Is returned instead of [`KEYS`] if every claim is new, so that the server need not build the list.
const ALL: &str = "all";

/// The values of the parameters from $3 on; $1 is the nonce, and $2 the consumer.
pub(super) enum Value {
    Text(String),
    Number(i64),
    Texts(Vec<String>),
    Numbers(Vec<i32>),
    Bytes(Vec<Option<Vec<u8>>>),
}

impl Claiming {
    /// Expands the template's placeholders. `{encoding}` becomes a one-row table that checks the encoding, and
    /// `{columns}` the columns of the transaction state. `{keys}` and `{all}` become the column that [`are_new`] reads.
    pub(super) fn new(template: &str) -> Self {
        let columns = format!(
            "{SESSION_COLUMNS}, {STATE_COLUMNS} || {}, {}",
            wait::PROBES,
            wait::WATCH_CLIENT
        );
        Self(Template::new(
            template
                .replace("{encoding}", &format!("(SELECT 1 WHERE {KEEPS_KEYS}) AS encoding"))
                .replace("{columns}", &columns)
                .replace("{keys}", KEYS)
                .replace("{all}", &format!("'{ALL}'")),
        ))
    }

    /// Runs this claiming statement with `values` as its parameters, and returns its row. The row also describes the
    /// transaction, which is saved in `tx_state` for the check before COMMIT. `claims` is the number of claims.
    pub(super) async fn run(
        &'static self,
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        claims: usize,
        values: Vec<Value>,
    ) -> sqlx::Result<PgRow> {
        let nonce = next_nonce();
        // Choose how to send the claim. If BEGIN has already set its timeouts, as for the first claim of a delivery's
        // own transaction, send it as an ordinary query. Otherwise send a statement that sets them in front of it. The
        // claim cannot set them itself, because a statement waits for its table lock before it runs.
        let row = if options.joins || tx_state.is_set() || tx_state.pipelined.is_some() {
            self.bounded(conn, options, tx_state, claims, nonce, &values).await?
        } else {
            let query = sqlx::query(self.0.sql.as_str())
                .persistent(options.persistent)
                .bind(nonce)
                .bind(options.consumer.to_owned());
            let query = values.into_iter().fold(query, |query, value| value.bind(query));
            fetch_own(conn, query, nonce).await?
        };
        tx_state.capture(&row, nonce)?;
        tx_state.is_client_watched = row.try_get(COLUMNS - 1).map_err(|_| desynced())?;
        Ok(row)
    }

    /// Sends the claim as plain text, in one packet with the statement that sets its timeouts, and returns the claim's
    /// row.
    pub(super) async fn bounded(
        &'static self,
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &TxState,
        claims: usize,
        nonce: i64,
        values: &[Value],
    ) -> sqlx::Result<PgRow> {
        let mut constants = vec![format!("'{nonce}'"), quote(options.consumer)];
        constants.extend(values.iter().map(Value::constant));
        let wait = Wait {
            in_flight: options.in_flight,
            claims,
        };
        let result = match &tx_state.pipelined {
            // This is the first claim on a worker's connection, so BEGIN has not been sent yet, and goes in front.
            Some(pipelined) if !tx_state.is_set() => {
                let group = tx_state.group.as_ref().map(|group| group.options);
                self.begin_and_claim(conn, pipelined, wait, group, &constants).await
            }
            _ => {
                let mut text = format!("{}; {}", wait::bound(wait), self.0.with(&constants));

                // In a caller's transaction, set a savepoint after the claim. Whatever undoes the claim also removes
                // it.
                if options.joins {
                    let _ = write!(
                        text,
                        "; SAVEPOINT {}",
                        claim_savepoint(nesting::depth::<Postgres>(conn))
                    );
                }
                query(conn, text).await
            }
        };

        // The first row comes from the statement that sets the timeouts, and the second from the claim.
        match result.error {
            Some(error) => Err(error),
            None => result.rows.into_iter().nth(1).ok_or_else(desynced),
        }
    }

    /// Sends BEGIN, the timeouts and the claim in one packet, on a worker's connection. If the session's prepared
    /// statements are not the expected ones, as behind a pooler, it rolls back and retries once without preparing.
    pub(super) async fn begin_and_claim(
        &'static self,
        conn: &mut PgConnection,
        pipelined: &PipelinedBegin<KeptSession>,
        wait: Wait,
        group: Option<GroupOptions>,
        constants: &[String],
    ) -> QueryResult {
        let packet = |first: Option<&str>| {
            let mut packet = Packet::new(Some(&pipelined.session));
            if let Some(statement) = first {
                packet.push(statement);
            }
            packet.push(pipelined.begin.as_str());
            // Prepare the seal (the check before COMMIT) in the same packet as the claim, so that a session has either
            // both statements or neither. If a pooler switches sessions, the claim then fails, before the handler's
            // body has run.
            packet.prepare(&SEAL);

            // Set the timeouts. A shared transaction has its own, and is also protected against a handler's COMMIT.
            match group {
                Some(options) => {
                    for statement in group::guard(options) {
                        packet.push(statement);
                    }
                }
                None => packet.execute(&wait::BOUND, &wait::constants(wait)),
            }
            packet.execute(&self.0, constants);
            packet
        };
        let result = packet(None).send(conn).await;
        if disagrees(&result) {
            return packet(Some("ROLLBACK")).send(conn).await;
        }
        result
    }
}

/// Returns, for each of `rows`, whether its claim was inserted. The inserted keys are in the column that follows the
/// transaction state.
pub(super) fn are_new(row: &PgRow, rows: &[Row<'_>]) -> sqlx::Result<Vec<bool>> {
    let mut keys: &str = row.try_get(COLUMNS).map_err(|_| desynced())?;
    if !keys.is_empty() && !rows.is_empty() {
        require_local(row)?;
    }
    if keys == ALL {
        return Ok(vec![true; rows.len()]);
    }
    let mut new = HashSet::with_capacity(rows.len());
    while !keys.is_empty() {
        let next = keys
            .split_once(':')
            .and_then(|(length, rest)| rest.split_at_checked(length.parse().ok()?));
        let (key, rest) = next.ok_or_else(desynced)?;
        new.insert(key);
        keys = rest;
    }
    Ok(rows.iter().map(|row| new.contains(row.place.key)).collect())
}

impl Value {
    pub(super) fn keys(rows: &[Row<'_>]) -> Self {
        Self::Texts(rows.iter().map(|row| row.place.key.to_owned()).collect())
    }

    /// Returns the days of the claims, or `None` if the claims belong in the plain table.
    pub(super) fn days(rows: &[Row<'_>]) -> Option<Self> {
        let days: Vec<i32> = rows.iter().filter_map(|row| row.place.day_number()).collect();
        if days.is_empty() {
            return None;
        }
        Some(Self::Numbers(days))
    }

    pub(super) fn fingerprints(rows: &[Row<'_>]) -> Self {
        let bytes = |row: &Row<'_>| row.fingerprint.map(|bytes| bytes.to_vec());
        Self::Bytes(rows.iter().map(bytes).collect())
    }

    pub(super) fn bind(self, query: BoundQuery) -> BoundQuery {
        match self {
            Self::Text(text) => query.bind(text),
            Self::Number(value) => query.bind(value),
            Self::Texts(texts) => query.bind(texts),
            Self::Numbers(numbers) => query.bind(numbers),
            Self::Bytes(bytes) => query.bind(bytes),
        }
    }

    /// Formats the value as an SQL constant, for a statement in plain text.
    pub(super) fn constant(&self) -> String {
        /// Formats an array as one literal, which is much cheaper to parse than `ARRAY[…]`:
        /// <https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO>
        fn array<T>(values: &[T], element: impl Fn(&T) -> String) -> String {
            let elements: Vec<String> = values.iter().map(element).collect();
            quote(&format!("{{{}}}", elements.join(",")))
        }
        match self {
            Self::Text(text) => quote(text),
            Self::Number(value) => format!("({value})::int8"),
            Self::Texts(texts) => array(texts, |text| {
                format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
            }),
            Self::Numbers(numbers) => array(numbers, i32::to_string),
            // A null array is enough if there are no fingerprints, because `unnest` pads a shorter array with nulls.
            Self::Bytes(all) if all.iter().all(Option::is_none) => "NULL".to_owned(),
            // Use `ARRAY[…]` here, because the meaning of NULL inside an array literal depends on the setting
            // `array_nulls`.
            Self::Bytes(all) => {
                let bytea = |bytes: &Vec<u8>| format!("E'\\\\x{}'", hex::encode(bytes));
                let all: Vec<String> = all.iter().map(|bytes| or_null(bytes.as_ref().map(bytea))).collect();
                format!("ARRAY[{}]::bytea[]", all.join(", "))
            }
        }
    }
}

/// Fails if a newly inserted claim did not give the transaction an id, which means that Citus wrote the claim on
/// another node. Without this check, the handler's body would run, the check before COMMIT would fail, and the body
/// would be blamed.
pub(super) fn require_local(row: &PgRow) -> sqlx::Result<()> {
    match row.try_get::<Option<i64>, _>(4).map_err(|_| desynced())? {
        Some(_) => Ok(()),
        None => Err(sqlx::Error::Configuration(Box::new(Unfit::Distributed))),
    }
}
