//! Keeps the members of a group, which share one transaction, from harming each other on PostgreSQL.

use sqlx::PgConnection;

use crate::backend::options::GroupOptions;
use crate::backend::transactions::next_nonce;
use crate::postgres::query::{Packet, query};
use crate::postgres::tx_state::{SEAL, TxState};

/// The value of the setting `idem.turn`, called the *mark*, before the first member's body runs.
pub(crate) const FIRST_MARK: i64 = 0;

/// The check after each member's body. It sets $1 as the new mark, and returns one text with the old mark, the new mark
/// and the settings that the seal restores. It also resets the settings named in $2 to the values in $3.
const CHECK: &str = "SELECT pg_catalog.concat_ws(' ', pg_catalog.current_setting('idem.turn', true), \
    pg_catalog.set_config('idem.turn', $1, true), pg_catalog.current_setting('client_encoding'), \
    pg_catalog.current_setting('session_authorization'), pg_catalog.current_setting('role'), \
    pg_catalog.current_setting('search_path')), \
    (SELECT pg_catalog.count(pg_catalog.set_config(name, value, true)) \
     FROM ROWS FROM (pg_catalog.unnest($2), pg_catalog.unnest($3)) AS before (name, value) \
     WHERE coalesce(pg_catalog.current_setting(name, true), '') OPERATOR(pg_catalog.<>) value)";

/// Follows a group's rollback, and releases the session locks of an interrupted body. Closing the connection is not enough:
/// the body may run again before that, and a pooler keeps the session.
pub(crate) const UNLOCK: &str = "; SELECT pg_catalog.pg_advisory_unlock_all()";

/// Returns the statements that follow a group's BEGIN. They replace [`BOUND`](crate::postgres::wait::BOUND), and also
/// return exactly one row.
///
/// They set the group's timeouts, which stay in force after the claim, and the first mark. They also make a body's
/// COMMIT fail: COMMIT runs the query of a cursor WITH HOLD, and this cursor's query raises an error.
/// <https://www.postgresql.org/docs/current/sql-declare.html>
pub(crate) fn guard(options: GroupOptions) -> [String; 4] {
    let turn_limit = options.turn_limit.as_micros().div_ceil(1000);
    let backstop = options.backstop().as_millis();

    // Keep the session's own timeout if it is shorter, as a delivery that runs alone would.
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

/// Adds the statements that allow a group to commit. They replace the seal: closing the cursor fails in any other
/// transaction, and the check after the last body already restored the session.
///
/// They also restore the session's own lock timeout. A deferred trigger could otherwise hit the group's short timeout
/// and swallow the error, which nobody would notice.
pub(crate) fn lift_guard(packet: &mut Packet<'_>, nonce: i64) {
    packet.push(format_args!(
        "SELECT {nonce}::pg_catalog.int8, \
         pg_catalog.set_config('lock_timeout', pg_catalog.current_setting('idem.lock_timeout'), true)"
    ));
    packet.push("CLOSE idem_group");
}

/// Fails if the last body undid any of the group's work, and restores the session for the next body. The query's nonce
/// becomes the new mark.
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
        // The body changed the session, and the seal restores it.
        query(conn, SEAL.with(&tx_state.seal(nonce))).await.whole(nonce)?;
    }
    Ok(())
}
