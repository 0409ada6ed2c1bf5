use std::io::Read as _;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::time::Duration;

use super::process::Process;
use super::{Home, Settings, free_port};

/// A MariaDB server with the user `root`, who needs no password, and an empty database `test`.
///
/// Its data survives a killed process, but not a power cut.
pub struct MariaDb {
    process: Option<Process>,
    settings: Settings,
    port: u16,
    home: Home,
}

impl MariaDb {
    /// Creates its data and starts it.
    #[must_use]
    pub fn start(settings: Settings) -> Self {
        let mut server = Self::prepare(settings);
        server.run(&[]);
        server
    }

    /// Creates its data; [`MariaDb::run`] starts it.
    #[must_use]
    pub fn prepare(settings: Settings) -> Self {
        let server = Self::empty(settings);
        server.install(&program("mariadb-install-db"), &[]);
        server
    }

    fn install(&self, program: &str, before: &[&str]) {
        let data = format!("--datadir={}", self.home.join("data"));
        // `mariadb-install-db` starts a server, which removes the temporary files that it finds.
        let temporary = format!("--tmpdir={}", self.home.join("tmp"));
        // This also makes the database `test`.
        let options =
            "--no-defaults --auth-root-authentication-method=normal --skip-name-resolve --innodb-flush-method=nosync";
        let mut arguments = before.to_vec();
        arguments.extend(options.split(' '));
        arguments.extend([data.as_str(), &temporary]);
        self.home.run(program, &arguments);
    }

    /// Without any data: a Galera node gets it from another one.
    #[must_use]
    pub fn empty(settings: Settings) -> Self {
        let home = Home::new(&settings, "mysql");
        home.run("mkdir", &[&home.join("data")]);
        Self {
            process: None,
            settings,
            port: free_port(),
            home,
        }
    }

    /// Starts it (again) on the same data and port, with further arguments for this run only.
    pub fn run(&mut self, arguments: &[&str]) {
        self.try_run(arguments).unwrap_or_else(|error| panic!("{error}"));
    }

    /// Like [`MariaDb::run`], but returns an error if the server does not come up.
    ///
    /// # Errors
    ///
    /// What is wrong, and the end of the log.
    pub fn try_run(&mut self, arguments: &[&str]) -> Result<(), String> {
        assert!(!self.is_running());
        let mut words = vec![program("mariadbd"), "--no-defaults".to_owned()];
        let fixed = [
            ("datadir", self.home.join("data")),
            ("tmpdir", self.home.join("tmp")),
            ("socket", self.home.join("socket")),
            ("pid-file", self.home.join("pid")),
            ("port", self.port.to_string()),
            ("bind-address", "127.0.0.1".to_owned()),
            ("skip-name-resolve", "ON".to_owned()),
            ("innodb-flush-method", "nosync".to_owned()),
        ];
        let fixed = fixed.map(|(name, value)| (name.to_owned(), value));
        for (name, value) in fixed.iter().chain(&self.settings.values) {
            words.push(format!("--{name}={value}"));
        }
        words.extend(arguments.iter().map(|&argument| argument.to_owned()));
        let log = self.home.path.join("log");
        let environment = self.home.environment(&self.settings);
        let mut process = Process::start("mysql", "KILL", &environment, &words, &log);
        let address = SocketAddr::from(([127, 0, 0, 1], self.port));
        let pid_file = self.home.path.join("pid");
        // The file is written once this server has the port; until then another server might answer.
        let ready = process.ready(|id| is_of(&pid_file, id) && greets(address));
        self.process = Some(process);
        ready.map_err(|what| format!("MariaDB: {what}\n{}", self.home.log()))
    }

    /// The URL of one of its databases; `test` always exists.
    #[must_use]
    pub fn url(&self, database: &str) -> String {
        let port = self.port;
        format!("mysql://root@127.0.0.1:{port}/{database}?ssl-mode=disabled")
    }

    /// Its port on 127.0.0.1.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The directory with its data (`data`) and its `log`.
    #[must_use]
    pub fn directory(&self) -> &Path {
        &self.home.path
    }

    /// Whether its process is running.
    pub fn is_running(&mut self) -> bool {
        self.process.as_mut().is_some_and(Process::is_running)
    }

    /// Shuts it down cleanly.
    pub fn stop(&mut self) {
        let mut process = self.process.take().expect("it runs");
        process.signal("TERM");
        process.wait();
    }

    /// Sends SIGKILL to all of its processes at once.
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }

    /// Kills it with SIGKILL, and starts it again on the same data.
    pub fn restart_immediate(&mut self) {
        self.kill();
        self.run(&[]);
    }

    /// Sends SIGSTOP to all of its processes: connections stay open, but get no answers.
    pub fn freeze(&self) {
        self.process.as_ref().expect("it runs").freeze();
    }

    /// Lets it continue.
    pub fn thaw(&self) {
        self.process.as_ref().expect("it runs").thaw();
    }
}

impl Drop for MariaDb {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take()
            && process.is_running()
        {
            process.kill();
        }
    }
}

pub(super) fn is_of(pid_file: &Path, id: u32) -> bool {
    let text = std::fs::read_to_string(pid_file).unwrap_or_default();
    text.trim() == id.to_string()
}

/// Whether the server sends a client its greeting, whose first byte after the header is the protocol's version.
pub(super) fn greets(address: SocketAddr) -> bool {
    let patience = Duration::from_secs(1);
    let Ok(mut stream) = TcpStream::connect_timeout(&address, patience) else {
        return false;
    };
    stream.set_read_timeout(Some(patience)).unwrap();
    let mut greeting = [0; 5];
    stream.read_exact(&mut greeting).is_ok() && greeting[4] == 10
}

fn program(name: &str) -> String {
    super::program(name)
        .unwrap_or_else(|| panic!("{name} is missing: run `./test.sh`, or install the package `mariadb-server`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A starting server removes all temporary tables from its folder, even those of other servers.
    #[test]
    fn a_test_server_does_not_delete_other_servers_temporary_tables() {
        let shared = Home::new(&Settings::default(), "mysql");
        let table = shared.join("#sql-temptable-1-2-3.MAI");
        shared.run("touch", &[&table]);
        let mut server = MariaDb::empty(Settings::default().env("TMPDIR", &shared.path));
        let folder = format!("TMPDIR={}", shared.path.display());
        server.install("env", &[&folder, &program("mariadb-install-db")]);
        assert!(Path::new(&table).exists(), "the installation removed it");
        server.run(&[]);
        assert!(Path::new(&table).exists(), "the server removed it");
    }
}
