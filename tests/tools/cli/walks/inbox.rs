//! The mistakes that can be made with `idem send` and `idem inbox`.

use super::operator::Operator;
use crate::db::Db;

pub(super) async fn walk(operator: &mut Operator) {
    let db = Db::sqlite().await;
    operator.on(&db.url);
    assert!(operator.run("inbox status").done().contains("no messages are waiting"));
    operator.gets_there("send billing paid -5 --id a --key k", &["the inbox's table"]);
    for (arguments, what) in [
        ("{ --id b", "is not JSON"),
        ("1 --id=", "id is empty"),
        ("--file missing --id b", "missing"),
    ] {
        operator.fails(&format!("send billing paid {arguments}"), 2, what, "correct that");
    }
    operator.succeeds("send billing paid { --id b --content-type text/plain --delay 3d");
    let list = operator.succeeds("inbox list --state delayed");
    assert!(list.contains("1 message") && list.contains(" b "), "{list}");
    assert_eq!(operator.run("inbox drop").code, 2);
    operator.gets_there("inbox drop --all", &["no terminal"]);
    assert!(operator.succeeds("inbox list").contains("no waiting message matches"));
}
