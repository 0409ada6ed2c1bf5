//! What the claims say about a row of the ledger, as SQL. The row's alias is `e`.

use crate::backend::letters::{ACTION, is_for_others, is_of_others};
use crate::backend::side_queries::SideQueries;
use crate::backend::syntax::Syntax;
use crate::backend::transactions::Transactions;

/// The values of the column `applied`. The two kinds of key have their own windows, so the index keeps them apart.
pub(crate) const NOT_APPLIED: u8 = 0;
pub(crate) const APPLIED: u8 = 1;
pub(crate) const APPLIED_BUSINESS: u8 = 2;

/// The error of a declined row whose effect has happened and was undone.
pub(crate) const UNDONE: &str = "it was undone";

/// How the column `fingerprint` starts if the call was made for an HTTP request.
pub(crate) const CLIENT: &str = "client:";

/// The condition for the row of a key that a newer one has replaced. Its effect is the name, a space and the key, which
/// no name can be. The row is declined, unless the provider has turned out to have acted under that key after all.
pub(crate) const REPLACED: &str = "effect LIKE '% %'";

/// [`REPLACED`] for a value of the column `effect`.
#[cfg(feature = "effects")]
pub(crate) fn is_replaced(effect: &str) -> bool {
    effect.contains(' ')
}

/// The name in a value of the column `effect`.
pub(crate) fn name_of(effect: &str) -> &str {
    effect.split_once(' ').map_or(effect, |(name, _)| name)
}

/// The statuses of an effect that has happened, or may have, without being applied.
pub(crate) const UNSETTLED: &str = "('in_flight', 'unanswered', 'uncertain', 'too_old', 'stranded')";

/// The condition on a row of `idem_dead_letters` that its message has no [unsettled](UNSETTLED) effect. Claims by day count once the
/// pruner has marked their effects.
pub(crate) fn is_settled(sql: &'static Syntax) -> String {
    let status = LedgerSql { sql, has_days: false }.status();
    format!("NOT {}", has_effect(sql, &format!("{status} IN {UNSETTLED}")))
}

/// The condition on a row of `idem_dead_letters` that a replay would repeat an effect which someone has undone.
pub(crate) fn has_undone(sql: &Syntax) -> String {
    let is_undone = format!("e.state = 'declined' AND e.error = '{UNDONE}' AND NOT (e.{REPLACED})");
    has_effect(sql, &is_undone)
}

/// The condition on a row of `idem_dead_letters` that its message has an effect which meets this condition, and which
/// is not known to be applied.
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

#[derive(Clone, Copy)]
pub(crate) struct LedgerSql {
    sql: &'static Syntax,
    has_days: bool,
}

impl LedgerSql {
    pub(crate) async fn of<DB: Transactions + SideQueries>(conn: &mut DB::Connection) -> sqlx::Result<Self> {
        let has_days = match DB::FIND_CLAIMS_BY_DAY {
            Some(find) => !DB::query(conn, find.to_owned()).await?.rows.is_empty(),
            None => false,
        };
        let sql = DB::SYNTAX;
        Ok(Self { sql, has_days })
    }

    /// The name of the row's `effects::Status`.
    pub(crate) fn status(self) -> String {
        let (is_done, has_claim, now) = (self.message_is_done(), self.has_claim(), self.sql.now);
        // The body follows the call at once, so a result is not stranded before its lease would have ended.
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

    /// The condition that nothing has been sent for two minutes. By then, an unanswered call would usually have been
    /// repeated, so nobody may be coming back for it.
    pub(crate) fn is_quiet(self) -> String {
        format!("e.ends_at < {} - 120000", self.sql.now)
    }

    /// The condition that the message has a claim that is neither dead-lettered nor discarded.
    pub(crate) fn message_is_done(self) -> String {
        self.claim("(c.result IS NULL OR c.result NOT LIKE '!%')")
    }

    /// The condition that the message has a claim, in any state.
    pub(crate) fn has_claim(self) -> String {
        self.claim("1 = 1")
    }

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
