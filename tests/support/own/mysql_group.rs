use std::net::SocketAddr;

use sqlx::{AssertSqlSafe, Connection as _, MySqlConnection};

use super::mariadb::{greets, is_of};
use super::process::Process;
use super::{Home, Settings, free_port};
use crate::consuming::until;

/// Two MySQL servers in Group Replication, at first with one primary. The user `root` needs no password.
pub struct MySqlGroup {
    nodes: [Node; 2],
}

struct Node {
    process: Process,
    port: u16,
    _home: Home,
}

impl MySqlGroup {
    /// Returns when both nodes are online. The first one is the primary.
    pub async fn start() -> Self {
        let name = uuid::Uuid::new_v4();
        let ports = [free_port(), free_port()];
        let seeds = ports.map(|port| format!("127.0.0.1:{port}")).join(",");
        let group = Self {
            nodes: ports.map(|port| Node::start(port, &name.to_string(), &seeds)),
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
        let port = self.nodes[node].port;
        format!("mysql://root@127.0.0.1:{port}/{database}?ssl-mode=disabled")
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

impl Node {
    fn start(port: u16, group: &str, seeds: &str) -> Self {
        let programs =
            std::env::var("IDEM_TEST_MYSQL_BIN").expect("MySQL is missing: run `./test.sh --servers=newest`");
        let mysqld = format!("{programs}/mysqld");
        let settings = Settings::default();
        let home = Home::new(&settings, "mysql");
        let data = format!("--datadir={}", home.join("data"));
        home.run(&mysqld, &["--no-defaults", "--initialize-insecure", &data]);
        // With MySQL's own stack, the group talks on the clients' port, which is bound to the loopback address only.
        let options = format!(
            "--port={port} --server-id={port} --bind-address=127.0.0.1 --report-host=127.0.0.1 --mysqlx=0 \
             --gtid-mode=ON --enforce-gtid-consistency=ON --plugin-load-add=group_replication.so \
             --group-replication-group-name={group} --group-replication-start-on-boot=OFF \
             --group-replication-communication-stack=MYSQL --group-replication-local-address=127.0.0.1:{port} \
             --group-replication-group-seeds={seeds}"
        );
        let mut words = vec![mysqld, "--no-defaults".to_owned(), data];
        words.extend(["socket", "pid-file"].map(|name| format!("--{name}={}", home.join(name))));
        words.extend(options.split_whitespace().map(str::to_owned));
        let environment = home.environment(&settings);
        let mut process = Process::start("mysql", "KILL", &environment, &words, &home.path.join("log"));
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let ready = process.ready(|id| is_of(&home.path.join("pid-file"), id) && greets(address));
        ready.unwrap_or_else(|what| panic!("MySQL: {what}\n{}", home.log()));
        Self {
            process,
            port,
            _home: home,
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if self.process.is_running() {
            self.process.kill();
        }
    }
}
