//! What keeps the members of a group from harming each other on PostgreSQL.

use sqlx::PgConnection;

use crate::backend::options::GroupOptions;
use crate::backend::transactions::next_nonce;
use crate::postgres::query::{Packet, query};
use crate::postgres::tx_state::{SEAL, TxState};

/// The mark before the first turn.
pub(crate) const FIRST_MARK: i64 = 0;

/// Returns the old mark, sets $1 as the new one, and returns the settings that the seal restores. Gives the settings $2
/// their values $3 again.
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

/// The statements after a group's BEGIN. They take the place of [`BOUND`](crate::postgres::wait::BOUND), and like it
/// return one row.
///
/// They set the group's limits, which the claim then keeps, and its first mark. They also make COMMIT fail: COMMIT runs the
/// query of a cursor WITH HOLD, and this one raises an error. <https://www.postgresql.org/docs/current/sql-declare.html>
pub(crate) fn guard(options: GroupOptions) -> [String; 4] {
    let (lock, backstop) = (
        options.turn_limit.as_micros().div_ceil(1000),
        options.backstop().as_millis(),
    );
    // A shorter limit of the session stays, as it would for a delivery alone.
    let [lock_timeout, statement_timeout] =
        [("lock_timeout", lock), ("statement_timeout", backstop)].map(|(name, most)| {
            let own = format!("nullif(1000 * date_part('epoch', current_setting('{name}')::interval), 0)::int8");
            format!("set_config('{name}', least({own}, {most})::text, true)")
        });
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

/// Takes the place of the seal, since the last turn's check has already restored the session. CLOSE fails in any other
/// transaction. The session gets its own lock timeout back: nobody would notice if a deferred trigger swallowed ours.
pub(crate) fn lift_guard(packet: &mut Packet<'_>, nonce: i64) {
    packet.push(format_args!(
        "SELECT {nonce}::pg_catalog.int8, \
         pg_catalog.set_config('lock_timeout', pg_catalog.current_setting('idem.lock_timeout'), true)"
    ));
    packet.push("CLOSE idem_group");
}

/// The new mark is the nonce of this query.
pub(crate) async fn check_turn(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
    let lost = || sqlx::Error::Protocol("the group's transaction has lost some of its work".to_owned());
    let (group, nonce) = (tx_state.group.as_mut().ok_or_else(lost)?, next_nonce());
    let marks = format!("{} {nonce} ", std::mem::replace(&mut group.mark, nonce));
    let check = sqlx::query_scalar(CHECK).persistent(group.options.persistent);
    let check = check.bind(nonce.to_string()).bind(&group.settings).bind(&group.values);
    let found: String = check.fetch_one(&mut *conn).await?;
    if !tx_state.is_session(found.strip_prefix(&marks).ok_or_else(lost)?) {
        query(conn, SEAL.with(&tx_state.seal(nonce))).await.whole(nonce)?;
    }
    Ok(())
}
