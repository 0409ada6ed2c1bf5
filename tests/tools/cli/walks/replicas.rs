//! The mistakes that can be made with `idem pause` and `idem resume`.

use idem::internal::Member;
use idem::replicas::{Consumer, Handler, Presence, Report};

use super::operator::Operator;
use crate::db::Db;

pub(super) async fn walk(operator: &mut Operator) {
    let db = Db::sqlite().await;
    operator.on(&db.url).succeeds("migrate --letters");
    operator.fails("pause orders", 1, "no process has reported", "start the service first");
    let pool = sqlx::SqlitePool::connect(&db.url).await.unwrap();
    for service in ["shop", "crm"] {
        let mut consumer = Consumer::default();
        consumer.name = "orders".into();
        let member = Member::new(&pool, service, vec![consumer]);
        member.report(Presence::Stopped, &Report::default()).await.unwrap();
    }
    operator.fails("pause orders", 1, "several sources", "orders --service 'crm'");
    operator.fails(
        "pause orders --service crm --handler x",
        1,
        "handler `x`",
        "`idem status`",
    );
    operator.fails("status --handler mail", 1, "no running process", "start its service");
    let mut handler = Handler::default();
    handler.consumer = "mail".into();
    let mut consumer = Consumer::default();
    consumer.handlers = vec![handler];
    let member = Member::new(&pool, "post", vec![consumer]);
    member.report(Presence::Running, &Report::default()).await.unwrap();
    assert!(operator.succeeds("status --handler mail").contains("in 1 process"));
    operator.fails("pause --handler mails", 1, "such a handler", "choose from `mail`");
    let undo = "effects settle --undone --handler mail --effect send --since 1h --until now";
    operator.fails(undo, 1, "is not paused", "`idem pause --handler mail`");
    operator.succeeds("pause --handler mail");
    operator.fails(undo, 1, "no calls of an effect named `send`", "`--effect`");
    operator.succeeds("resume --handler mail");
    operator.succeeds("pause orders --service crm --why testing");
    assert!(operator.succeeds("status").contains("Reason: testing"));
    assert!(operator.succeeds("dismiss").contains("2 processes"));
    operator.succeeds("resume orders");
    assert!(!operator.succeeds("status").contains("orders"));
}
