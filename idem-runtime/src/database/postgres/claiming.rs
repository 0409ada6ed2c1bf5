//! The common frame of the claiming statements.

use std::collections::HashSet;
use std::fmt::Write as _;

use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{PgConnection, Postgres, Row as _};

use crate::database::dialect::Wait;
use crate::database::number::next_number;
use crate::database::parked::Parked;
use crate::database::postgres::anchor::{self, Anchor};
use crate::database::postgres::answer::{Answer, ask, out_of_step, quote};
use crate::database::postgres::template::{Packet, Template, disagrees};
use crate::database::postgres::wait;
use crate::database::rows::{Call, Row};

/// A claiming statement. It is a SELECT over the INSERT, so its answer always has a row, which proves that it is the
/// answer.
pub(crate) struct Claiming(Template);

/// Checks that the encodings preserve keys: in others, some characters are merged or missing. `SQL_ASCII` takes bytes
/// as they are. The client's encoding is set by sqlx, unless someone has changed it. A failed check looks up a
/// nonexistent name, whose error has the message. The planner cannot evaluate that in advance, and it runs once per
/// statement.
const KEEPS_KEYS: &str = "(SELECT 1 WHERE CASE WHEN getdatabaseencoding() NOT IN ('UTF8', 'SQL_ASCII') \
       THEN (quote_ident('idem needs a database in UTF8, and this is in ' || getdatabaseencoding())::text)::regconfig IS NULL \
     WHEN current_setting('client_encoding') <> 'UTF8' \
       THEN (quote_ident('idem needs client_encoding UTF8, and it is ' || current_setting('client_encoding'))::text)::regconfig IS NULL \
     ELSE true END) AS encoding";

/// The columns for the anchor. The bounds of the wait are lifted here, for the handler's statements.
const COLUMNS: &str = "$1::int8, txid_current_if_assigned(), current_setting('search_path'), current_setting('role'), \
     current_setting('session_authorization'), coalesce(current_setting('idem.mark', true), ''), \
     set_config('lock_timeout', split_part(current_setting('idem.waits'), ' ', 1), true) || \
     set_config('statement_timeout', split_part(current_setting('idem.waits'), ' ', 2), true) || \
     set_config('idem.mark', ($1::int8)::text, true)";

/// The new keys, each after its length in bytes. Not an array: in a plain-text answer, sqlx 0.9.0 fails on some keys in
/// one.
const KEYS: &str = "coalesce(string_agg(concat(octet_length(message_id), ':', message_id), ''), '')";

/// Stands for [`KEYS`] if every claim is new, which spares the server the list.
const ALL: &str = "all";

/// The values of the parameters from $3 on; $1 is the question's number, and $2 the consumer.
pub(crate) enum Value {
    Text(String),
    Number(i64),
    Texts(Vec<String>),
    Numbers(Vec<i32>),
    Bytes(Vec<Option<Vec<u8>>>),
}

impl Claiming {
    /// In the template, `{encoding}` takes the place of a table, `{columns}` that of the answer's first columns, and
    /// `{keys}` or `{all}` that of the column which [`are_new`] reads.
    pub(crate) fn new(template: &str) -> Self {
        let columns = format!("{COLUMNS} || {}", wait::PROBES);
        Self(Template::new(
            template
                .replace("{encoding}", KEEPS_KEYS)
                .replace("{columns}", &columns)
                .replace("{keys}", KEYS)
                .replace("{all}", &format!("'{ALL}'")),
        ))
    }

    /// Claims, and sets the anchor.
    pub(crate) async fn run(
        &'static self,
        conn: &mut PgConnection,
        call: Call<'_>,
        anchor: &mut Anchor,
        claims: usize,
        values: Vec<Value>,
    ) -> Result<PgRow, sqlx::Error> {
        let number = next_number();
        // BEGIN has bounded the wait of the first claim. Later claims, and those in a caller's transaction, must be
        // bounded by a separate statement before them, because a statement waits for the table before it runs.
        let row = if call.joins || anchor.is_set() || anchor.parked.is_some() {
            self.bounded(conn, call, anchor, claims, number, &values).await?
        } else {
            let query = sqlx::query(self.0.sql.as_str())
                .persistent(call.persistent)
                .bind(number)
                .bind(call.consumer.to_owned());
            let query = values.into_iter().fold(query, |query, value| value.bind(query));
            match query.fetch_one(conn).await {
                Err(sqlx::Error::RowNotFound) => return Err(out_of_step()),
                row => row?,
            }
        };
        anchor.set(&row, number)?;
        Ok(row)
    }

    /// Claims in plain text, with the bounds of the wait in the same packet.
    async fn bounded(
        &'static self,
        conn: &mut PgConnection,
        call: Call<'_>,
        anchor: &Anchor,
        claims: usize,
        number: i64,
        values: &[Value],
    ) -> Result<PgRow, sqlx::Error> {
        let mut constants = vec![format!("'{number}'"), quote(call.consumer)];
        constants.extend(values.iter().map(Value::constant));
        let wait = Wait {
            in_flight: call.in_flight,
            claims,
        };
        let answer = match &anchor.parked {
            Some(parked) if !anchor.is_set() => self.begin_and_claim(conn, parked, wait, &constants).await,
            _ => {
                let mut text = format!("{}; {}", wait::bound(wait), self.0.with(&constants));
                if call.joins {
                    let _ = write!(text, "; SAVEPOINT {}", anchor::savepoint(number));
                }
                ask(conn, text).await
            }
        };
        match answer.error {
            Some(error) => Err(error),
            None => answer.rows.into_iter().nth(1).ok_or_else(out_of_step),
        }
    }

    async fn begin_and_claim(
        &'static self,
        conn: &mut PgConnection,
        parked: &Parked,
        wait: Wait,
        constants: &[String],
    ) -> Answer {
        let packet = |first: Option<&str>| {
            let mut packet = Packet::new(&parked.prepared);
            for statement in first.into_iter().chain([parked.begin.as_str()]) {
                packet.push(statement);
            }
            // A server that has the bound has the seal too, so a pooler is noticed before the body runs.
            packet.prepare(&anchor::SEAL);
            packet.execute(&wait::BOUND, &wait::constants(wait));
            packet.execute(&self.0, constants);
            packet
        };
        let answer = packet(None).send(conn).await;
        if disagrees(&answer) {
            return packet(Some("ROLLBACK")).send(conn).await;
        }
        answer
    }
}

/// Whether each claim is new. After the anchor's columns, the answer has the keys of the new ones.
pub(crate) fn are_new(row: &PgRow, rows: &[Row<'_>]) -> Result<Vec<bool>, sqlx::Error> {
    let mut keys: &str = row.try_get(anchor::COLUMNS).map_err(|_| out_of_step())?;
    if keys == ALL {
        return Ok(vec![true; rows.len()]);
    }
    let mut new = HashSet::with_capacity(rows.len());
    while !keys.is_empty() {
        let next = keys
            .split_once(':')
            .and_then(|(length, rest)| rest.split_at_checked(length.parse().ok()?));
        let (key, rest) = next.ok_or_else(out_of_step)?;
        new.insert(key);
        keys = rest;
    }
    Ok(rows.iter().map(|row| new.contains(row.place.key)).collect())
}

type Claim = Query<'static, Postgres, PgArguments>;

impl Value {
    pub(crate) fn keys(rows: &[Row<'_>]) -> Self {
        Self::Texts(rows.iter().map(|row| row.place.key.to_owned()).collect())
    }

    /// `None` for the plain table.
    pub(crate) fn days(rows: &[Row<'_>]) -> Option<Self> {
        let days: Vec<i32> = rows.iter().filter_map(|row| row.place.day_number()).collect();
        (!days.is_empty()).then_some(Self::Numbers(days))
    }

    pub(crate) fn fingerprints(rows: &[Row<'_>]) -> Self {
        let bytes = |row: &Row<'_>| row.fingerprint.map(|bytes| bytes.to_vec());
        Self::Bytes(rows.iter().map(bytes).collect())
    }

    fn bind(self, query: Claim) -> Claim {
        match self {
            Self::Text(text) => query.bind(text),
            Self::Number(number) => query.bind(number),
            Self::Texts(texts) => query.bind(texts),
            Self::Numbers(numbers) => query.bind(numbers),
            Self::Bytes(bytes) => query.bind(bytes),
        }
    }

    fn constant(&self) -> String {
        /// One literal, which is much cheaper to parse than `ARRAY[…]`:
        /// <https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO>
        fn array<T>(values: &[T], element: impl Fn(&T) -> String) -> String {
            let elements: Vec<String> = values.iter().map(element).collect();
            quote(&format!("{{{}}}", elements.join(",")))
        }
        match self {
            Self::Text(text) => quote(text),
            Self::Number(number) => format!("({number})::int8"),
            Self::Texts(texts) => array(texts, |text| {
                format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
            }),
            Self::Numbers(numbers) => array(numbers, i32::to_string),
            // `unnest` pads a shorter array with nulls.
            Self::Bytes(all) if all.iter().all(Option::is_none) => "NULL".to_owned(),
            // Not one literal, in which a null would depend on the setting `array_nulls`.
            Self::Bytes(all) => {
                let all: Vec<String> = all.iter().map(|bytes| bytea(bytes.as_deref())).collect();
                format!("ARRAY[{}]::bytea[]", all.join(", "))
            }
        }
    }
}

fn bytea(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else {
        return "NULL".to_owned();
    };
    let mut constant = "E'\\\\x".to_owned();
    for byte in bytes {
        let _ = write!(constant, "{byte:02x}");
    }
    constant + "'"
}
