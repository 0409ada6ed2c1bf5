use std::net::SocketAddr;
use std::path::Path;

use super::mariadb::{greets, is_of};
use super::process::Process;
use super::{Home, Settings};

/// A MySQL server with the user `root`, who needs no password.
pub struct MySql {
    process: Process,
    port: u16,
    home: Home,
}

impl MySql {
    /// Creates its data, and starts it on this port.
    #[must_use]
    pub fn start(port: u16, settings: &Settings) -> Self {
        let programs =
            std::env::var("IDEM_TEST_MYSQL_BIN").expect("MySQL is missing: run `./test.sh --servers=newest`");
        let mysqld = format!("{programs}/mysqld");
        let home = Home::new(settings, "mysql");
        let data = format!("--datadir={}", home.join("data"));
        home.run(&mysqld, &["--no-defaults", "--initialize-insecure", &data]);
        let settings = settings
            .clone()
            .set("port", port)
            .set("bind-address", "127.0.0.1")
            .set("mysqlx", 0);
        let mut words = vec![mysqld, "--no-defaults".to_owned(), data];
        words.extend(["socket", "pid-file"].map(|name| format!("--{name}={}", home.join(name))));
        words.extend(settings.values.iter().map(|(name, value)| format!("--{name}={value}")));
        let environment = home.environment(&settings);
        let mut process = Process::start("mysql", "KILL", &environment, &words, &home.path.join("log"));
        let address = SocketAddr::from(([127, 0, 0, 1], port));
        let ready = process.ready(|id| is_of(&home.path.join("pid-file"), id) && greets(address));
        ready.unwrap_or_else(|what| panic!("MySQL: {what}\n{}", home.log()));
        Self { process, port, home }
    }

    /// The URL of one of its databases.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        let port = self.port;
        format!("mysql://root@127.0.0.1:{port}/{database}?ssl-mode=disabled")
    }

    /// The directory with its data (`data`) and its `log`.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.home.path
    }
}

impl Drop for MySql {
    fn drop(&mut self) {
        if self.process.is_running() {
            self.process.kill();
        }
    }
}
