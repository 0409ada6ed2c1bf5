use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::Value;

use super::process::Process;
use super::{Home, Settings};

/// A Prometheus server that scrapes one target, as the job `shop`.
pub struct Prometheus {
    process: Process,
    port: u16,
    home: Home,
}

impl Prometheus {
    /// Starts it with these rules, and waits for its first successful scrape. A sample stays current for a day.
    #[must_use]
    pub fn start(target: SocketAddr, rules: &str) -> Self {
        let program = super::program("prometheus")
            .expect("Prometheus is missing: run `./test.sh --full`, or install the package `prometheus`");
        let home = Home::new(&Settings::default(), "daemon");
        let scrape = serde_json::json!({ "job_name": "shop", "scrape_interval": "2s", "static_configs": [{ "targets": [target] }] });
        let settings = serde_json::json!({ "rule_files": ["rules.yml"], "scrape_configs": [scrape] });
        std::fs::write(home.join("settings.yml"), settings.to_string()).unwrap();
        std::fs::write(home.join("rules.yml"), rules).unwrap();
        let words = [
            program,
            format!("--config.file={}", home.join("settings.yml")),
            format!("--storage.tsdb.path={}", home.join("data")),
            "--web.listen-address=127.0.0.1:0".to_owned(),
            "--query.lookback-delta=1d".to_owned(),
        ];
        let log = home.path.join("log");
        let process = Process::start(home.user, "KILL", &[], &words, &log);
        // The server picks a free port, and logs it.
        let port = || {
            let text = std::fs::read_to_string(&log).ok()?;
            let (_, rest) = text.split_once("\"Listening on\"")?.1.split_once("127.0.0.1:")?;
            rest.split_once(char::is_whitespace)?.0.parse().ok()
        };
        let mut server = Self { process, port: 0, home };
        let ready = server.process.ready(|_| {
            std::thread::sleep(Duration::from_millis(100));
            let answer = port().and_then(|port| get(port, "query?query=up"));
            answer.is_some_and(|answer| answer["data"]["result"][0]["value"][1] == "1")
        });
        ready.unwrap_or_else(|what| panic!("Prometheus: {what}\n{}", server.home.log()));
        server.port = port().unwrap();
        server
    }

    /// The data at this path of the HTTP API.
    #[must_use]
    pub fn get(&self, path: &str) -> Value {
        let mut answer = get(self.port, path).unwrap_or_else(|| panic!("no answer\n{}", self.home.log()));
        assert_eq!(answer["status"], "success", "{answer}");
        answer["data"].take()
    }

    /// The result of a query at this Unix time.
    #[must_use]
    pub fn query(&self, query: &str, seconds: u64) -> Value {
        let mut path = format!("query?time={seconds}&query=");
        for byte in query.bytes() {
            write!(path, "%{byte:02X}").unwrap();
        }
        self.get(&path)["result"].take()
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        if self.process.is_running() {
            self.process.kill();
        }
    }
}

fn get(port: u16, path: &str) -> Option<Value> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    write!(stream, "GET /api/v1/{path} HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()
}
