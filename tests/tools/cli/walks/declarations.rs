//! `idem accept` without a name.

use super::operator::Operator;
use crate::db::Db;

const ACCEPT: &str = "accept billing:0123456789ab";

pub(super) async fn walk(operator: &mut Operator) {
    let db = Db::sqlite().await;
    operator.on(&db.url).run("migrate --letters").done();
    operator.fails("accept", 1, "no start has been refused", "name the change");

    db.sql("INSERT INTO idem_changes (name, description, seen_at) VALUES ('billing:0123456789ab', 'another key', 0)")
        .await;
    operator.fails("accept", 2, "there is no terminal", ACCEPT);
    assert!(operator.succeeds(ACCEPT).contains("accepted: another key"));
}
