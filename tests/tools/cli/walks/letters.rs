//! The mistakes that can be made with `idem dead`.

use idem::failures::MAX_LETTER_BYTES;

use super::operator::Operator;
use crate::db::Db;
use crate::run::Terminal;

pub(super) async fn walk(operator: &mut Operator) {
    let db = Db::postgres().await;
    operator
        .on(&db.url)
        .gets_there("dead list", &["the tables for dead letters"]);
    db.three_letters().await;
    operator.gets_there("--json dead show 1 --payload", &["raw bytes"]);
    operator.gets_there("dead replay --state archived", &["only be read or dropped"]);
    operator.fails("dead show 9", 1, "no dead letter 9", "`idem dead list`");
    operator.succeeds("dead list");

    let correct = "dead replay 1 --payload better";
    let file = operator.file("better");
    operator.fails(
        "dead replay 1 2 --payload better",
        2,
        "a single dead letter",
        "exactly one id",
    );
    operator.fails(correct, 2, "cannot be read", "name a file");
    for (bytes, what) in [(0, "is empty"), (MAX_LETTER_BYTES + 1, "over the limit")] {
        std::fs::write(&file, vec![b' '; bytes]).unwrap();
        operator.fails(correct, 2, what, "name a file");
    }
    std::fs::write(&file, "[").unwrap();
    operator.gets_there(&format!("{correct} --dry-run"), &["not valid JSON"]);
    operator.fails(
        "dead show 1 --payload --copy 9",
        1,
        "has no copy 9",
        "`idem dead show 1`",
    );
    operator.succeeds("dead show 1");
    db.sql("DROP TABLE idem_history").await;
    operator.gets_there("history", &["`idem_history` is missing"]);
    std::fs::write(&file, "[]").unwrap();
    operator.succeeds(correct);

    let held = db.hold("billing", "evt-2").await;
    operator.times_out("dead drop 1 2 --yes", 6, "may already be dropped", "hint: try again");
    held.release().await;
    operator.succeeds("dead drop 2 --yes");

    let mut terminal = Terminal::start(
        &["dead", "drop", "3"],
        &[("DATABASE_URL", &db.url), ("IDEM_DEBUG", "1")],
    );
    terminal.wait_for("N] ");
    terminal.type_in("n\n");
    operator.saw(&terminal.end().1);
    operator.gets_there("dead drop", &["no dead letters were selected to drop", "no terminal"]);
}
