//! Builds and runs the statements that claim, and passes their values.

use std::collections::HashSet;
use std::fmt::Write as _;

use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{PgConnection, Postgres, Row as _};

use crate::backend::claims::{ClaimOptions, Row};
use crate::backend::options::GroupOptions;
use crate::backend::syntax::or_null;
use crate::backend::transactions::{PipelinedBegin, Wait, next_nonce};
use crate::codes::Unfit;
use crate::postgres::query::{Packet, QueryResult, Template, desynced, disagrees, query, quote};
use crate::postgres::tx_state::{self, COLUMNS, KEEPS_KEYS, SESSION_COLUMNS, TxState};
use crate::postgres::{group, wait};

/// A claiming statement: a SELECT over the INSERT, so that its result always has a row with the nonce.
pub(super) struct Claiming(Template);

/// The other columns of the transaction state. The bounds of the wait are lifted here, for the handler's statements.
const STATE_COLUMNS: &str = "coalesce(current_setting('idem.mark', true), ''), \
     set_config('lock_timeout', split_part(current_setting('idem.waits'), ' ', 1), true) || \
     set_config('statement_timeout', split_part(current_setting('idem.waits'), ' ', 2), true) || \
     set_config('idem.mark', ($1::int8)::text, true)";

/// The new keys, each after its length in bytes. An array would not do: sqlx 0.9.0 fails to decode some keys in a
/// plain-text array.
const KEYS: &str = "coalesce(string_agg(concat(octet_length(message_id), ':', message_id), ''), '')";

/// Stands for [`KEYS`] if every claim is new, which spares the server the list.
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
    /// In the template, `{encoding}` takes the place of a table, `{columns}` that of the result's first columns, and
    /// `{keys}` or `{all}` that of the column which [`are_new`] reads.
    pub(super) fn new(template: &str) -> Self {
        let columns = format!("{SESSION_COLUMNS}, {STATE_COLUMNS} || {}", wait::PROBES);
        Self(Template::new(
            template
                .replace("{encoding}", &format!("(SELECT 1 WHERE {KEEPS_KEYS}) AS encoding"))
                .replace("{columns}", &columns)
                .replace("{keys}", KEYS)
                .replace("{all}", &format!("'{ALL}'")),
        ))
    }

    /// Claims, and captures the transaction state.
    pub(super) async fn run(
        &'static self,
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        claims: usize,
        values: Vec<Value>,
    ) -> sqlx::Result<PgRow> {
        let nonce = next_nonce();
        // BEGIN has bounded the wait of the first claim. Later claims, and those in a caller's transaction, must be
        // bounded by a separate statement before them, because a statement waits for the table before it runs.
        let row = if options.joins || tx_state.is_set() || tx_state.pipelined.is_some() {
            self.bounded(conn, options, tx_state, claims, nonce, &values).await?
        } else {
            let query = sqlx::query(self.0.sql.as_str())
                .persistent(options.persistent)
                .bind(nonce)
                .bind(options.consumer.to_owned());
            let query = values.into_iter().fold(query, |query, value| value.bind(query));
            match query.fetch_one(conn).await {
                Err(sqlx::Error::RowNotFound) => return Err(desynced()),
                row => row?,
            }
        };
        tx_state.set(&row, nonce)?;
        Ok(row)
    }

    /// Claims in plain text, with the bounds of the wait in the same packet.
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
            Some(pipelined) if !tx_state.is_set() => {
                let group = tx_state.group.as_ref().map(|group| group.options);
                self.begin_and_claim(conn, pipelined, wait, group, &constants).await
            }
            _ => {
                let mut text = format!("{}; {}", wait::bound(wait), self.0.with(&constants));
                if options.joins {
                    let _ = write!(text, "; SAVEPOINT {}", tx_state::savepoint(nonce));
                }
                query(conn, text).await
            }
        };
        match result.error {
            Some(error) => Err(error),
            None => result.rows.into_iter().nth(1).ok_or_else(desynced),
        }
    }

    pub(super) async fn begin_and_claim(
        &'static self,
        conn: &mut PgConnection,
        pipelined: &PipelinedBegin,
        wait: Wait,
        group: Option<GroupOptions>,
        constants: &[String],
    ) -> QueryResult {
        let packet = |first: Option<&str>| {
            let mut packet = Packet::new(&pipelined.prepared);
            for statement in first.into_iter().chain([pipelined.begin.as_str()]) {
                packet.push(statement);
            }
            // A server that has the claim has the seal too, so a pooler is noticed before the body runs.
            packet.prepare(&tx_state::SEAL);
            match group {
                Some(options) => group::guard(options).iter().for_each(|it| packet.push(it)),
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

/// Whether each claim is new. The keys of the new claims follow the columns of the transaction state.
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

type Claim = Query<'static, Postgres, PgArguments>;

impl Value {
    pub(super) fn keys(rows: &[Row<'_>]) -> Self {
        Self::Texts(rows.iter().map(|row| row.place.key.to_owned()).collect())
    }

    /// `None` for the plain table.
    pub(super) fn days(rows: &[Row<'_>]) -> Option<Self> {
        let days: Vec<i32> = rows.iter().filter_map(|row| row.place.day_number()).collect();
        (!days.is_empty()).then_some(Self::Numbers(days))
    }

    pub(super) fn fingerprints(rows: &[Row<'_>]) -> Self {
        let bytes = |row: &Row<'_>| row.fingerprint.map(|bytes| bytes.to_vec());
        Self::Bytes(rows.iter().map(bytes).collect())
    }

    pub(super) fn bind(self, query: Claim) -> Claim {
        match self {
            Self::Text(text) => query.bind(text),
            Self::Number(value) => query.bind(value),
            Self::Texts(texts) => query.bind(texts),
            Self::Numbers(numbers) => query.bind(numbers),
            Self::Bytes(bytes) => query.bind(bytes),
        }
    }

    pub(super) fn constant(&self) -> String {
        /// One literal, which is much cheaper to parse than `ARRAY[…]`:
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
            // `unnest` pads a shorter array with nulls.
            Self::Bytes(all) if all.iter().all(Option::is_none) => "NULL".to_owned(),
            // Not one literal, in which a null would depend on the setting `array_nulls`.
            Self::Bytes(all) => {
                let bytea = |bytes: &Vec<u8>| format!("E'\\\\x{}'", hex::encode(bytes));
                let all: Vec<String> = all.iter().map(|bytes| or_null(bytes.as_ref().map(bytea))).collect();
                format!("ARRAY[{}]::bytea[]", all.join(", "))
            }
        }
    }
}

/// Refuses a fresh claim that has not given the transaction an id, which means that Citus has written it on another node.
/// Otherwise the body would run, and be blamed for the seal's failure.
pub(super) fn require_local(row: &PgRow) -> sqlx::Result<()> {
    match row.try_get::<Option<i64>, _>(1).map_err(|_| desynced())? {
        Some(_) => Ok(()),
        None => Err(sqlx::Error::Configuration(Box::new(Unfit::Distributed))),
    }
}
