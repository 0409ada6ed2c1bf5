//! Servers for a single test to restart, kill and freeze. Each has a free port and its own directory, and disappears
//! with the test, even if the test's process is killed.

mod brokers;
mod mariadb;
mod mysql;
mod mysql_group;
mod pgbouncer;
mod postgres;
mod process;
mod prometheus;
mod rabbitmq;

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

pub use brokers::MessageServer;
pub use mariadb::MariaDb;
pub use mysql::MySql;
pub use mysql_group::MySqlGroup;
pub use pgbouncer::PgBouncer;
pub use postgres::Postgres;
pub use prometheus::Prometheus;
pub use rabbitmq::RabbitMq;

/// The settings of a server, beyond what every test needs.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    directory: Option<PathBuf>,
    environment: Vec<(String, String)>,
    values: Vec<(String, String)>,
}

impl Settings {
    /// A server setting, by its name in the manual.
    #[must_use]
    pub fn set(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.values.push((name.to_owned(), value.to_string()));
        self
    }

    /// A variable of the server's environment.
    #[must_use]
    pub fn env(mut self, name: &str, value: impl AsRef<Path>) -> Self {
        let value = value.as_ref().to_str().unwrap().to_owned();
        self.environment.push((name.to_owned(), value));
        self
    }

    /// An existing, empty directory for everything that the server writes, instead of a temporary one. It is not
    /// removed.
    #[must_use]
    pub fn directory(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = Some(directory.into());
        self
    }
}

/// Where a server keeps its data, its socket and its log.
struct Home {
    path: PathBuf,
    user: &'static str,
    /// The temporary directory, which is removed with the server.
    _temporary: Option<TempDir>,
}

impl Home {
    /// A directory owned by the user that runs the server.
    fn new(settings: &Settings, user: &'static str) -> Self {
        let (path, temporary) = if let Some(path) = &settings.directory {
            (path.clone(), None)
        } else {
            let folder = tempfile::Builder::new().prefix("idem-own.").tempdir();
            let folder = folder.unwrap();
            (folder.path().to_owned(), Some(folder))
        };
        if process::is_root() {
            let owner = format!("{user}:");
            process::run("chown", &[&owner, path.to_str().unwrap()]);
        }
        let home = Self {
            path,
            user,
            _temporary: temporary,
        };
        // Servers delete files in their folder for temporary files, and the system's folder holds those of others.
        home.run("mkdir", &["-p", &home.join("tmp")]);
        home
    }

    /// The server's environment: its own folder for temporary files, and the variables that the test has set.
    fn environment(&self, settings: &Settings) -> Vec<(String, String)> {
        let mut variables = vec![("TMPDIR".to_owned(), self.join("tmp"))];
        variables.extend_from_slice(&settings.environment);
        variables
    }

    fn join(&self, name: &str) -> String {
        self.path.join(name).to_str().unwrap().to_owned()
    }

    /// Runs a program to completion, as the server's user.
    fn run(&self, program: &str, arguments: &[&str]) {
        let mut words = process::as_user(self.user);
        words.extend(["env".to_owned(), format!("TMPDIR={}", self.join("tmp"))]);
        words.push(program.to_owned());
        words.extend(arguments.iter().map(|&argument| argument.to_owned()));
        let arguments: Vec<&str> = words[1..].iter().map(String::as_str).collect();
        process::run(&words[0], &arguments);
    }

    /// The end of the server's log.
    fn log(&self) -> String {
        let bytes = std::fs::read(self.path.join("log")).unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }
}

/// A free port, below the range that the system uses for outgoing connections.
#[must_use]
pub fn free_port() -> u16 {
    loop {
        let (random, _) = uuid::Uuid::new_v4().as_u64_pair();
        let port = 20_000 + u16::try_from(random % 10_000).unwrap();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// The path of a server's program, which may not be in a user's PATH.
fn program(name: &str) -> Option<String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin", "/usr/bin"].map(PathBuf::from));
    let program = folders.map(|folder| folder.join(name)).find(|file| file.exists())?;
    Some(program.to_str().unwrap().to_owned())
}
