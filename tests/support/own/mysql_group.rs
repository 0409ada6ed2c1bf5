use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection};

use super::{MySql, Settings, free_port};
use crate::consuming::until;

/// Two MySQL servers in Group Replication, at first with one primary. The user `root` needs no password.
pub struct MySqlGroup {
    nodes: [MySql; 2],
}

impl MySqlGroup {
    /// Returns when both nodes are online. The first one is the primary.
    pub async fn start() -> Self {
        let name = uuid::Uuid::new_v4();
        let ports = [free_port(), free_port()];
        let seeds = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let group = Self {
            nodes: ports.map(|port| start_node(port, &name.to_string(), &seeds)),
        };
        let bootstrap = "SET GLOBAL group_replication_bootstrap_group";
        let start = "START GROUP_REPLICATION USER = 'root'";
        group
            .run(0, &format!("{bootstrap} = ON; {start}; {bootstrap} = OFF"))
            .await;
        group.run(1, start).await;
        until("both nodes online", async || group.online().await == [2, 2]).await;
        group
    }

    /// The URL of a database on one of the nodes.
    #[must_use]
    pub fn url(&self, node: usize, database: &str) -> String {
        self.nodes[node].url(database)
    }

    /// Runs statements on one of the nodes, and returns the number of rows.
    pub async fn run(&self, node: usize, sql: &str) -> usize {
        let mut conn = MySqlConnection::connect(&self.url(node, "")).await.unwrap();
        let rows = sqlx::raw_sql(AssertSqlSafe(sql)).fetch_all(&mut conn).await;
        rows.unwrap().len()
    }

    /// Like [`run`](Self::run), once the node has applied all that the group has committed.
    pub async fn run_caught_up(&self, node: usize, sql: &str) -> usize {
        let sql = format!("SET SESSION group_replication_consistency = 'BEFORE'; {sql}");
        self.run(node, &sql).await
    }

    /// How many members each node sees online.
    pub async fn online(&self) -> [usize; 2] {
        let members = "SELECT 1 FROM performance_schema.replication_group_members WHERE member_state = 'ONLINE'";
        [self.run(0, members).await, self.run(1, members).await]
    }
}

fn start_node(port: u16, group: &str, seeds: &str) -> MySql {
    // With MySQL's own stack, the group talks on the clients' port, which is bound to the loopback address only.
    let settings = Settings::default()
        .set("server-id", port)
        .set("report-host", "127.0.0.1")
        .set("gtid-mode", "ON")
        .set("enforce-gtid-consistency", "ON")
        .set("plugin-load-add", "group_replication.so")
        .set("group-replication-group-name", group)
        .set("group-replication-start-on-boot", "OFF")
        .set("group-replication-communication-stack", "MYSQL")
        .set("group-replication-local-address", format!("127.0.0.1:{port}"))
        .set("group-replication-group-seeds", seeds);
    MySql::start(port, &settings)
}
