//! The timeouts of a claim: how long it may wait for locks, and how long the server keeps it uncommitted after the
//! client has disappeared.

use std::sync::LazyLock;

use crate::backend::options;
use crate::backend::options::InFlight;
use crate::backend::transactions::Wait;
use crate::databases::postgres::query::Template;

/// An expression that shortens the TCP keepalive for a transaction that holds a claim. After a power cut or a network
/// failure, the server is not notified, and keeps the transaction until its keepalive probes fail, which takes two
/// hours by default. With these settings it takes two minutes, since `tcp_keepalives_count` is nine on Linux.
/// <https://www.postgresql.org/docs/current/runtime-config-connection.html#GUC-TCP-KEEPALIVES-IDLE>
pub(crate) const PROBES: &str = "CASE WHEN txid_current_if_assigned() IS NOT NULL
    THEN set_config('tcp_keepalives_idle', '30', true) || set_config('tcp_keepalives_interval', '10', true) END";

/// A condition that makes the server check once a second, until the transaction ends, whether the client has closed its
/// connection. The server then ends a running statement:
/// <https://www.postgresql.org/docs/current/runtime-config-connection.html#GUC-CLIENT-CONNECTION-CHECK-INTERVAL>
///
/// The condition is false, and sets nothing, where the server might refuse: before version 14, and outside Linux.
pub(crate) const WATCH_CLIENT: &str = "CASE WHEN current_setting('client_connection_check_interval', true) IS NOT NULL
      AND version() LIKE '%-linux%'
    THEN set_config('client_connection_check_interval', '1000', true) IS NOT NULL ELSE false END";

/// An expression that ends [`WATCH_CLIENT`]. Each seal has it, so that a COMMIT's deferred triggers run to their end.
pub(crate) const STOP_WATCHING: &str =
    "CASE WHEN pg_catalog.current_setting('client_connection_check_interval', true) OPERATOR(pg_catalog.<>) '0'
    THEN pg_catalog.set_config('client_connection_check_interval', '0', true) END";

/// Does the same as [`WATCH_CLIENT`] in a session where that was true, and needs no plan.
pub(crate) const WATCH_CLIENT_AGAIN: &str = "SET LOCAL client_connection_check_interval = 1000";

/// The values of the two settings that [`PROBES`] changes, in seconds.
#[derive(Debug)]
pub(crate) struct Keepalives {
    pub(crate) idle: u32,
    pub(crate) interval: u32,
}

impl Keepalives {
    /// The values that [`PROBES`] sets.
    pub(crate) const SHORT: Self = Self { idle: 30, interval: 10 };

    /// Returns the statements that set these values for the whole session.
    pub(crate) fn set(&self) -> [String; 2] {
        [
            format!("SET tcp_keepalives_idle = {}", self.idle),
            format!("SET tcp_keepalives_interval = {}", self.interval),
        ]
    }
}

/// Bounds each wait for a lock, on a row or on the table, with `lock_timeout`, and all of them together with
/// `statement_timeout`: a message may meet one delivery after another, each of which rolls back. The session's own
/// values are kept in a custom setting until the claim is made. If the session's `statement_timeout` is shorter, that
/// one applies.
///
/// $1 is the timeout for one lock. If it is null, the session's own timeout applies, or else ten seconds. $2 is the
/// extra time for the claim's own work. $2 must not be null: the planner would drop the whole sum, and with it the call
/// that sets the lock timeout.
pub(crate) static BOUND: LazyLock<Template> = LazyLock::new(|| {
    Template::new(
        "SELECT set_config('idem.waits', \
           concat_ws(' ', current_setting('lock_timeout'), current_setting('statement_timeout')), true), \
         set_config('statement_timeout', concat(date_part('epoch', least(\
           set_config('lock_timeout', coalesce($1, nullif(current_setting('lock_timeout'), '0'), '10s'), true)::interval + $2::interval, \
           nullif(current_setting('statement_timeout'), '0')::interval, '2147483s')), 's'), true)"
            .to_owned(),
    )
});

/// The parameters of [`BOUND`].
pub(crate) fn constants(wait: Wait) -> [String; 2] {
    let lock = wait.in_flight.milliseconds().map(lock_timeout);
    let work = match wait.in_flight {
        // Use the largest possible `statement_timeout`. No limit on all waits together is needed, because the first
        // lock timeout already ends the statement.
        InFlight::Fail => "'2147483s'".to_owned(),
        InFlight::Wait | InFlight::Within(_) => format!("'{}ms'", work_milliseconds(wait.claims)),
    };
    [lock.map_or_else(|| "NULL".to_owned(), |lock| format!("'{lock}'")), work]
}

/// [`BOUND`] as plain text.
pub(crate) fn bound(wait: Wait) -> String {
    BOUND.with(&constants(wait))
}

/// The time for the claim's own work, which must not count as a wait, even on a slow machine.
fn work_milliseconds(claims: usize) -> usize {
    250 + claims
}

/// Returns the value for `lock_timeout`. Zero would disable the timeout, so "fail at once" becomes a quarter of a
/// second. Anything shorter would also expire on locks that have nothing to do with the message, such as the lock that
/// extends the table. The exception is a batch that already used up its timeout: it waits only 20 ms, since a thousand
/// of its messages may be in flight.
fn lock_timeout(milliseconds: i32) -> String {
    let milliseconds = match milliseconds {
        0 if options::hurries() => 20,
        0 => 250,
        _ => milliseconds,
    };
    format!("{milliseconds}ms")
}
