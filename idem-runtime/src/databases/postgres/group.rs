//! Keeps the deliveries that share one transaction under `coalesce`, the *members* of a *group*, from harming each
//! other on PostgreSQL.

use sqlx::PgConnection;

use crate::backend::options::GroupOptions;
use crate::backend::transactions::next_nonce;
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::query;
use crate::databases::postgres::tx_state::TxState;
use crate::databases::postgres::wait::STOP_WATCHING;

/// The first value of the setting `idem.turn`, called the *mark*. The setting gets a new value after each delivery's
/// body, so an older value shows that work was rolled back.
pub(crate) const FIRST_MARK: i64 = 0;

/// The check after each delivery's body in a shared transaction. It sets `idem.turn` to $1, and returns one text with
/// that setting's old and new value, the encoding, the user, the role and the `search_path`. It also resets the
/// settings named in $2 to the values in $3.
const CHECK: &str = "SELECT pg_catalog.concat_ws(' ', pg_catalog.current_setting('idem.turn', true), \
    pg_catalog.set_config('idem.turn', $1, true), pg_catalog.current_setting('client_encoding'), \
    pg_catalog.current_setting('session_authorization'), pg_catalog.current_setting('role'), \
    pg_catalog.current_setting('search_path')), \
    (SELECT pg_catalog.count(pg_catalog.set_config(name, value, true)) \
     FROM ROWS FROM (pg_catalog.unnest($2), pg_catalog.unnest($3)) AS before (name, value) \
     WHERE coalesce(pg_catalog.current_setting(name, true), '') OPERATOR(pg_catalog.<>) value)";

/// Is appended to the rollback of a shared transaction, to release the advisory locks of an interrupted body. Closing
/// the connection is not enough: the body may run again before that, and a pooler keeps the session.
pub(crate) const UNLOCK: &str = "; SELECT pg_catalog.pg_advisory_unlock_all()";

/// Returns the statements that follow the BEGIN of a shared transaction. They replace
/// [`BOUND`](crate::databases::postgres::wait::BOUND), and also return exactly one row.
///
/// They set the shared transaction's timeouts, which stay in force after the claim, and the first value of `idem.turn`.
/// They also make a COMMIT in a handler's body fail: COMMIT runs the query of a cursor WITH HOLD, and this cursor's
/// query raises an error. <https://www.postgresql.org/docs/current/sql-declare.html>
pub(crate) fn guard(options: GroupOptions) -> [String; 4] {
    let turn_limit = options.turn_limit.as_micros().div_ceil(1000);
    let backstop = options.backstop().as_millis();

    // Keep the session's own timeout if it is the shorter one, because it would also apply to a delivery in a
    // transaction of its own.
    let cap = |name: &str, most: u128| {
        let own = format!("nullif(1000 * date_part('epoch', current_setting('{name}')::interval), 0)::int8");
        format!("set_config('{name}', least({own}, {most})::text, true)")
    };
    let lock_timeout = cap("lock_timeout", turn_limit);
    let statement_timeout = cap("statement_timeout", backstop);

    [
        format!(
            "SELECT set_config('idem.lock_timeout', current_setting('lock_timeout'), true), \
             set_config('idem.waits', concat_ws(' ', {lock_timeout}, {statement_timeout}), true)"
        ),
        format!("SET LOCAL idle_in_transaction_session_timeout = {backstop}"),
        format!("SET LOCAL idem.turn = '{FIRST_MARK}'"),
        "DECLARE idem_group CURSOR WITH HOLD FOR SELECT current_setting('idem: a handler must not end its transaction')"
            .to_owned(),
    ]
}

/// Adds the statements that allow a shared transaction to commit, by closing the cursor that makes COMMIT fail. They
/// replace the usual check before COMMIT: closing the cursor fails in any other transaction, and they restore the
/// session's settings. A group has no deferred triggers that would have to see a body's.
///
/// They also restore the session's own lock timeout. A deferred trigger could otherwise hit the group's short timeout
/// and swallow the error, which nobody would notice.
pub(crate) fn lift_guard(packet: &mut Packet<'_>, tx_state: &TxState, nonce: i64) {
    let restore = tx_state.restoring_all();
    packet.push(format_args!(
        "SELECT {nonce}::pg_catalog.int8{restore}, {STOP_WATCHING}, \
         pg_catalog.set_config('lock_timeout', pg_catalog.current_setting('idem.lock_timeout'), true)"
    ));
    packet.push("CLOSE idem_group");
}

/// Runs after each body in a shared transaction. Fails if the body undid any earlier work, which shows as an older
/// value in the setting `idem.turn`. Then sets that to a new unique number, and restores the session for the next body.
pub(crate) async fn check_turn(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
    let lost = || sqlx::Error::Protocol("the group's transaction has lost some of its work".to_owned());
    let group = tx_state.group.as_mut().ok_or_else(lost)?;
    let nonce = next_nonce();
    let previous_mark = std::mem::replace(&mut group.mark, nonce);
    let expected_marks = format!("{previous_mark} {nonce} ");

    let check = sqlx::query_scalar(CHECK).persistent(group.options.persistent);
    let check = check.bind(nonce.to_string()).bind(&group.settings).bind(&group.values);
    let found: String = check.fetch_one(&mut *conn).await?;

    let settings = found.strip_prefix(&expected_marks).ok_or_else(lost)?;
    if !tx_state.is_session(settings) {
        // The body changed the encoding, the user, the role or the `search_path`. Restore them for the session.
        let restore = format!("SELECT {nonce}::pg_catalog.int8{}", tx_state.restoring_all());
        query(conn, restore).await.whole(nonce)?;
    }
    Ok(())
}
