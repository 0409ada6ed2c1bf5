//! NATS with JetStream, Redis, Mosquitto, and moto, which stands in for SQS.

use std::sync::LazyLock;

use tempfile::TempDir;

use super::process::Process;
use super::{Home, Settings, free_port, program};

/// A broker's server. Its files are in memory if possible: that survives a killed server too, and a busy disk would
/// delay the broker for minutes.
pub struct MessageServer {
    process: Option<Process>,
    url: String,
    words: Vec<String>,
    settings: Settings,
    /// What its log says once it listens. Another server might answer on its port, if it could not get that.
    ready: &'static str,
    home: Home,
    folder: Option<TempDir>,
}

impl MessageServer {
    /// Starts NATS with JetStream.
    #[must_use]
    pub fn nats() -> Self {
        Self::nats_with("")
    }

    /// Starts a NATS cluster, whose nodes are named `node0` and so on. It has yet to elect a leader.
    #[must_use]
    pub fn nats_cluster(size: usize) -> Vec<Self> {
        let addresses: Vec<_> = (0..size).map(|_| format!("127.0.0.1:{}", free_port())).collect();
        let routes = addresses.iter().map(|address| format!("'nats://{address}'"));
        let routes = routes.collect::<Vec<_>>().join(", ");
        let node = |(number, address)| {
            Self::nats_with(&format!(
                "server_name: node{number}
                 cluster {{ name: trial, listen: '{address}', routes: [{routes}] }}"
            ))
        };
        addresses.iter().enumerate().map(node).collect()
    }

    fn nats_with(settings: &str) -> Self {
        let program = packaged("nats-server");
        let port = free_port().to_string();
        let words = [&program, "-a", "127.0.0.1", "-p", &port, "-js", "-sd"];
        let mut server = Self::new(format!("nats://127.0.0.1:{port}"), &words, "Server is ready");
        server.words.push(server.home.join("data"));
        if !settings.is_empty() {
            std::fs::write(server.path("node.conf"), settings).unwrap();
            server.words.extend(["-c".to_owned(), server.path("node.conf")]);
        }
        server.run();
        server
    }

    /// Starts Redis, which logs each write before it answers. `IDEM_TEST_REDIS_BIN` is the directory of another version.
    #[must_use]
    pub fn redis() -> Self {
        Self::redis_with(&[])
    }

    /// Like [`redis`](Self::redis), with more arguments.
    #[must_use]
    pub fn redis_with(arguments: &[&str]) -> Self {
        let program = redis_program();
        let port = free_port().to_string();
        let words = [&program, "--bind", "127.0.0.1", "--port", &port, "--save", ""];
        let mut server = Self::new(format!("redis://127.0.0.1:{port}"), &words, "Ready to accept");
        let more = ["--appendonly", "yes", "--dir", &server.home.join("")];
        server
            .words
            .extend(more.iter().chain(arguments).map(|&word| word.to_owned()));
        server.run();
        server
    }

    /// Starts a Sentinel with these further settings. It monitors the primary as `main`, with a quorum of one.
    #[must_use]
    pub fn sentinel(primary: &Self, settings: &str) -> Self {
        let port = free_port();
        let primary = primary.url.trim_start_matches("redis://").replace(':', " ");
        let mut server = Self::new(format!("redis://127.0.0.1:{port}"), &[&redis_program()], "+monitor");
        let settings = format!("bind 127.0.0.1\nport {port}\nsentinel monitor main {primary} 1\n{settings}\n");
        std::fs::write(server.path("sentinel.conf"), settings).unwrap();
        server
            .words
            .extend([server.path("sentinel.conf"), "--sentinel".to_owned()]);
        server.run();
        server
    }

    /// Starts Mosquitto, which forgets its sessions when it is killed. Its URL is `HOST:PORT`.
    #[must_use]
    pub fn mosquitto() -> Self {
        let program = packaged("mosquitto");
        let port = free_port();
        let mut server = Self::new(format!("127.0.0.1:{port}"), &[&program, "-c"], " running");
        let settings = format!("listener {port} 127.0.0.1\n{}", include_str!("mosquitto.conf"));
        std::fs::write(server.path("mosquitto.conf"), settings).unwrap();
        server.words.push(server.path("mosquitto.conf"));
        server.run();
        server
    }

    /// Starts moto, from the packages in `IDEM_TEST_MOTO` or else from Python's own. It takes any credentials and any
    /// region, forgets its queues when it is killed, and gets slow with long ones.
    #[must_use]
    pub fn moto() -> Self {
        let port = free_port().to_string();
        let words = ["python3", "-c", include_str!("moto_server.py"), &port];
        let mut server = Self::new(format!("http://127.0.0.1:{port}"), &words, "moto is ready");
        if let Some(packages) = std::env::var_os("IDEM_TEST_MOTO") {
            server.settings = server.settings.clone().env("PYTHONPATH", packages);
        }
        server.run();
        server
    }

    /// The URL of one moto for all tests of this process, since a start takes seconds. Give each queue a unique name.
    #[must_use]
    pub fn shared_moto() -> &'static str {
        static SHARED: LazyLock<MessageServer> = LazyLock::new(|| {
            let mut server = MessageServer::moto();
            // A static is never dropped, and moto needs no files.
            server.folder.take();
            server
        });
        SHARED.url()
    }

    fn new(url: String, words: &[&str], ready: &'static str) -> Self {
        let mut folder = tempfile::Builder::new();
        let folder = folder.prefix("idem-own.");
        let folder = folder.tempdir_in("/dev/shm").or_else(|_| folder.tempdir()).unwrap();
        let settings = Settings::default().directory(folder.path());
        Self {
            process: None,
            url,
            words: words.iter().map(|&word| word.to_owned()).collect(),
            ready,
            // They do not mind, and root's Python may be out of other users' reach.
            home: Home::new(&settings, "root"),
            settings,
            folder: Some(folder),
        }
    }

    /// Starts it again, on the same port and with the same files.
    pub fn run(&mut self) {
        assert!(self.process.is_none());
        let log = self.home.path.join("log");
        std::fs::write(&log, "").unwrap();
        let environment = self.home.environment(&self.settings);
        let mut process = Process::start(self.home.user, "KILL", &environment, &self.words, &log);
        let ready = process.ready(|_| self.home.log().contains(self.ready));
        self.process = Some(process);
        let remedy = "`./test.sh --full` installs what is missing";
        ready.unwrap_or_else(|what| panic!("{}: {what}; {remedy}\n{}", self.words[0], self.home.log()));
    }

    /// Its address, for the broker's client.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The path of a file in its directory.
    #[must_use]
    pub fn path(&self, name: &str) -> String {
        self.home.join(name)
    }

    /// Lets it store what it has, and starts it again with more arguments.
    pub fn restart_with(&mut self, arguments: &[&str]) {
        let mut process = self.process.take().expect("it runs");
        process.signal("INT");
        process.wait();
        self.words.extend(arguments.iter().map(|&word| word.to_owned()));
        self.run();
    }

    /// Stops it with SIGSTOP, so that its connections stay open and get no answer.
    pub fn freeze(&self) {
        self.process.as_ref().expect("it runs").freeze();
    }

    /// Lets it go on.
    pub fn thaw(&self) {
        self.process.as_ref().expect("it runs").thaw();
    }

    /// Sends it the signal with this name, such as `USR2`.
    pub fn signal(&self, name: &str) {
        self.process.as_ref().expect("it runs").signal(name);
    }

    /// Waits until it has ended by itself.
    pub fn wait(&mut self) {
        self.process.take().expect("it runs").wait();
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) {
        self.process.take().expect("it runs").kill();
    }
}

impl Drop for MessageServer {
    fn drop(&mut self) {
        if let Some(mut process) = self.process.take()
            && process.is_running()
        {
            process.kill();
        }
    }
}

fn redis_program() -> String {
    let other = std::env::var("IDEM_TEST_REDIS_BIN").map(|folder| format!("{folder}/redis-server"));
    other.unwrap_or_else(|_| packaged("redis-server"))
}

fn packaged(name: &str) -> String {
    program(name)
        .unwrap_or_else(|| panic!("{name} is missing: run `./test.sh --full`, or install the package `{name}`"))
}
