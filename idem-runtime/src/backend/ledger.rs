//! Builds SQL that derives the status of an *effect*, a call to another system, from its row in the *ledger*
//! (`idem_effects`) and from its message's claim. The ledger row's alias is `e`.

use crate::backend::letters::{ACTION, is_for_others, is_of_others};
use crate::backend::side_queries::SideQueries;
use crate::backend::syntax::Syntax;
use crate::backend::transactions::Transactions;

/// The values of the column `applied`, which says whether the effect's message is known to be processed. Message ids
/// and business keys have different retention periods, so each gets its own value, and the index keeps them apart.
pub(crate) const NOT_APPLIED: u8 = 0;
pub(crate) const APPLIED: u8 = 1;
pub(crate) const APPLIED_BUSINESS: u8 = 2;

/// The value of the column `error` in a declined row whose effect happened and was then undone.
pub(crate) const UNDONE: &str = "it was undone";

/// The prefix of the column `fingerprint` if the call was made for an HTTP request.
pub(crate) const CLIENT: &str = "client:";

/// The condition that a row's idempotency key was replaced by a newer key. In such a row, the column `effect` holds the
/// effect's name, a space and the old key; a real name never contains a space. The row is declined, unless it turned
/// out later that the provider did act under the old key.
pub(crate) const REPLACED: &str = "effect LIKE '% %'";

/// Tests a value of the column `effect` in the same way as [`REPLACED`].
#[cfg(feature = "effects")]
pub(crate) fn is_replaced(effect: &str) -> bool {
    effect.contains(' ')
}

/// Returns the effect's name from a value of the column `effect`, without any replaced key.
pub(crate) fn name_of(effect: &str) -> &str {
    effect.split_once(' ').map_or(effect, |(name, _)| name)
}

/// The statuses of an effect that has happened, or may have, although its handler's transaction has not committed.
pub(crate) const UNSETTLED: &str = "('in_flight', 'unanswered', 'uncertain', 'too_old', 'stranded')";

/// Returns the condition that a dead letter's message has no [unsettled](UNSETTLED) effect. Claims in the table that is
/// partitioned by day are not looked up, so their effects only count as applied once the pruner has set the column
/// `applied`.
pub(crate) fn is_settled(sql: &'static Syntax) -> String {
    let status = LedgerSql { sql, has_days: false }.status();
    format!("NOT {}", has_effect(sql, &format!("{status} IN {UNSETTLED}")))
}

/// Returns the condition that replaying a dead letter would repeat an effect that someone undid.
pub(crate) fn has_undone(sql: &Syntax) -> String {
    let is_undone = format!("e.state = 'declined' AND e.error = '{UNDONE}' AND NOT (e.{REPLACED})");
    has_effect(sql, &is_undone)
}

/// Returns the condition that a dead letter's message has an effect which meets `condition` and is not known to be
/// applied.
fn has_effect(sql: &Syntax, condition: &str) -> String {
    let any = |of_letter: &str| {
        format!(
            "EXISTS (SELECT 1 FROM idem_effects AS e WHERE {of_letter} AND e.applied = {NOT_APPLIED} AND {condition})"
        )
    };
    format!(
        "({} OR {} AND {})",
        any(&format!("(e.consumer, e.message_id) = ({ACTION})")),
        is_for_others(sql),
        any(&is_of_others(sql)),
    )
}

/// Builds expressions on a ledger row that depend on which tables of claims exist.
#[derive(Clone, Copy)]
pub(crate) struct LedgerSql {
    sql: &'static Syntax,
    has_days: bool,
}

impl LedgerSql {
    /// Finds out whether the database has the table of claims that is partitioned by day.
    pub(crate) async fn for_connection<DB: Transactions + SideQueries>(
        conn: &mut DB::Connection,
    ) -> sqlx::Result<Self> {
        let has_days = match DB::FIND_CLAIMS_BY_DAY {
            Some(find) => !DB::query(conn, find.to_owned()).await?.rows.is_empty(),
            None => false,
        };
        let sql = DB::SYNTAX;
        Ok(Self { sql, has_days })
    }

    /// Returns an expression for the name of the row's `effects::Status`.
    pub(crate) fn status(self) -> String {
        let is_done = self.message_is_done();
        let has_claim = self.has_claim();
        let now = self.sql.now;
        // The status `stranded` means that the call succeeded, but its handler never committed. The handler runs right
        // after the call, so a finished call without a claim counts as `in_flight` until its lease would have ended.
        format!(
            "CASE WHEN e.{REPLACED} THEN CASE WHEN e.state = 'done' THEN 'stranded' ELSE 'replaced' END \
               WHEN e.applied <> {NOT_APPLIED} OR {is_done} THEN 'applied' \
               WHEN e.state IN ('rejected', 'declined') THEN 'not_done' \
               WHEN e.ends_at > {now} AND (e.owner <> 0 OR e.state = 'done' AND NOT {has_claim}) THEN 'in_flight' \
               WHEN e.state = 'done' THEN 'stranded' \
               WHEN e.state <> 'started' OR e.max_age IS NULL THEN 'uncertain' \
               WHEN e.age + {now} - e.seen_at >= e.max_age THEN 'too_old' \
               ELSE 'unanswered' END"
        )
    }

    /// Returns the condition that the effect was not called for two minutes. A call without a response is usually
    /// retried sooner than that, so the broker may never redeliver this effect's message.
    pub(crate) fn is_quiet(self) -> String {
        format!("e.ends_at < {} - 120000", self.sql.now)
    }

    /// The condition that the message has a claim that is neither dead-lettered nor discarded.
    pub(crate) fn message_is_done(self) -> String {
        self.claim("(c.result IS NULL OR c.result NOT LIKE '!%')")
    }

    /// The condition that the message's dead letter was dropped or archived.
    #[cfg(all(feature = "effects", feature = "outbox"))]
    pub(crate) fn message_is_discarded(self) -> String {
        self.claim("c.result LIKE '!:discarded:%'")
    }

    /// The condition that the message has a claim, in any state.
    pub(crate) fn has_claim(self) -> String {
        self.claim("1 = 1")
    }

    /// Returns the condition that the message has a claim `c` which meets `condition`, in either table of claims.
    fn claim(self, condition: &str) -> String {
        let exists = |table: &str, day: &str| {
            format!(
                "EXISTS (SELECT 1 FROM {table} AS c \
                 WHERE c.consumer = e.consumer AND c.message_id = e.message_id{day} AND {condition})"
            )
        };
        let plain = exists("processed_messages", "");
        if self.has_days {
            let day = " AND c.day = date '1970-01-01' + e.day::int";
            format!("({plain} OR {})", exists("processed_messages_by_day", day))
        } else {
            plain
        }
    }
}
