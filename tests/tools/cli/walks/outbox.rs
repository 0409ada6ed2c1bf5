//! The mistakes that can be made with `idem outbox`.

use super::operator::Operator;
use crate::db::Db;

pub(super) async fn walk(operator: &mut Operator) {
    // A throw-away server loses commits, which is not healthy once there is an outbox.
    let db = Db::sqlite().await;
    operator.on(&db.url);
    db.sql("CREATE TABLE outbox (of_another_program int)").await;
    operator.fails("migrate --outbox", 4, "of the outbox is missing", "rename it");
    db.sql("ALTER TABLE outbox RENAME TO theirs").await;
    operator.gets_there("outbox list", &["of the outbox is missing"]);

    db.publish(&[("mail", "7", "a"), ("orders", "8", "b")]).await;
    db.relay("mail").await;
    operator.gets_there("--json outbox show 1 --sent --payload", &["raw bytes"]);
    operator.fails("outbox show 2", 1, "no event at position 2", "`idem outbox list`");
    operator.fails(
        "outbox show 2 --sent",
        1,
        "no sent event",
        "`idem outbox list --state sent`",
    );
    operator.succeeds("outbox list --state sent");
    operator.gets_there("outbox retry --state sent", &["only applies to refused"]);
    operator.gets_there("outbox resend --state dead", &["only applies to sent", "no terminal"]);

    let held = db.hold_by("BEGIN IMMEDIATE").await;
    operator.times_out("outbox drop 1 --yes", 6, "may already be dropped", "hint: try again");
    held.release().await;
    operator.gets_there("outbox drop", &["no events were selected to drop", "no terminal"]);
}
