//! The mistakes that can be made with `idem effects`.

use super::operator::Operator;
use crate::db::Db;
use crate::run::Terminal;

pub(super) async fn walk(operator: &mut Operator) {
    // A throw-away server loses commits, which is not healthy once there are effects.
    let db = Db::sqlite().await.with_letters();
    let key = db.charge("evt-1", None).await;
    operator.on(&db.url);
    operator.fails(
        &format!("effects show {}", "0".repeat(26)),
        1,
        "no effect",
        "`idem effects list`",
    );
    operator.succeeds("effects list");

    for (answer, what) in [("n\n", "declined"), ("y\n", "in the meantime")] {
        let environment = [("DATABASE_URL", db.url.as_str()), ("IDEM_DEBUG", "1")];
        let mut terminal = Terminal::start(&["effects", "settle", &key, "--not-done"], &environment);
        terminal.wait_for("N] ");
        if answer == "y\n" {
            operator.run(&format!("effects settle {key} --done 1 --yes")).done();
        }
        terminal.type_in(answer);
        let (_, screen) = terminal.end();
        assert!(screen.contains(what), "{screen}");
        operator.saw(&screen);
    }
    operator.succeeds(&format!("effects show {key}"));
    operator.gets_there(
        &format!("effects settle {key} --done 2"),
        &["cannot be settled", "no terminal"],
    );
}
