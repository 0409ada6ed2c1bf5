//! A RabbitMQ node, from the programs in `IDEM_TEST_AMQP_PATH` or else from Debian's.

use super::process::Process;
use super::{Home, Settings, free_port};

/// A node with a plain listener, and one that wants TLS and a client's certificate, both signed by a private CA.
pub struct RabbitMq {
    node: Process,
    /// Erlang's port mapper, which would otherwise be a daemon that outlives the node. A cluster uses its first node's.
    mapper: Option<Process>,
    environment: Vec<(String, String)>,
    /// The two listeners, and the port mapper.
    ports: [u16; 3],
    home: Home,
}

impl RabbitMq {
    /// Starts it, which takes seconds.
    #[must_use]
    pub fn start() -> Self {
        Self::beside(None)
    }

    /// Starts three nodes that form a cluster.
    #[must_use]
    pub fn cluster() -> [Self; 3] {
        let first = Self::start();
        let [second, third] = [(); 2].map(|()| Self::beside(Some(&first)));
        [first, second, third]
    }

    fn beside(first: Option<&Self>) -> Self {
        let home = Home::new(&Settings::default(), "root");
        let [plain, tls, mapper, peers] = [(); 4].map(|()| free_port());
        let mapper = first.map_or(mapper, |first| first.ports[2]);
        certify(&home);
        let [ca, certificate, key] = ["ca.pem", "server.pem", "server.key"].map(|name| home.join(name));
        let mut configuration = format!(
            "listeners.tcp.1 = 127.0.0.1:{plain}\nlisteners.ssl.1 = 127.0.0.1:{tls}\n\
             ssl_options.cacertfile = {ca}\nssl_options.certfile = {certificate}\nssl_options.keyfile = {key}\n\
             ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true\n"
        );
        if let Some(first) = first {
            let [seed, own] = [first.ports[0], plain].map(name);
            configuration = format!(
                "{configuration}cluster_formation.peer_discovery_backend = classic_config\n\
                 cluster_formation.classic_config.nodes.1 = {seed}\ncluster_formation.classic_config.nodes.2 = {own}\n"
            );
            std::fs::copy(first.home.join(".erlang.cookie"), home.join(".erlang.cookie")).unwrap();
        }
        std::fs::write(home.join("rabbitmq.conf"), configuration).unwrap();
        let programs = std::env::var("IDEM_TEST_AMQP_PATH").unwrap_or_else(|_| "/usr/lib/rabbitmq/bin".to_owned());
        let erlang = "+S 1 +sbwt none +sbwtdcpu none +sbwtdio none -kernel inet_dist_use_interface {127,0,0,1}";
        let mut settings = Settings::default()
            .env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()))
            .env("HOME", &home.path)
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", mapper.to_string())
            .env("RABBITMQ_NODENAME", name(plain))
            .env("RABBITMQ_DIST_PORT", peers.to_string())
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", erlang)
            .env("RABBITMQ_CTL_ERL_ARGS", erlang)
            .env("RABBITMQ_CONFIG_FILE", home.join("rabbitmq.conf"))
            .env("RABBITMQ_LOGS", "-")
            .env("RABBITMQ_ALLOW_INPUT", "1");
        let places = "CONF_ENV_FILE ADVANCED_CONFIG_FILE ENABLED_PLUGINS_FILE MNESIA_BASE LOG_BASE";
        for place in places.split(' ').chain(["GENERATED_CONFIG_DIR", "SCHEMA_DIR"]) {
            settings = settings.env(&format!("RABBITMQ_{place}"), home.join(place));
        }
        let environment = home.environment(&settings);
        Self {
            mapper: if first.is_none() {
                Some(start_mapper(&home, &environment, mapper))
            } else {
                None
            },
            node: start_node(&home, &environment),
            environment,
            ports: [plain, tls, mapper],
            home,
        }
    }

    /// Ends the node as a crash does.
    pub fn kill(&mut self) {
        self.node.kill();
    }

    /// Freezes the node for this time.
    pub fn stall(&self, time: std::time::Duration) {
        self.node.signal("STOP");
        std::thread::sleep(time);
        self.node.signal("CONT");
    }

    /// Shuts the node down in good order.
    pub fn stop(&mut self) {
        self.node.signal("TERM");
        self.node.wait();
    }

    /// Starts a node that has ended, with its data.
    pub fn restart(&mut self) {
        self.node = start_node(&self.home, &self.environment);
    }

    /// The plain listener's URL.
    #[must_use]
    pub fn url(&self) -> String {
        format!("amqp://guest:guest@127.0.0.1:{}/%2f", self.ports[0])
    }

    /// The other listener's URL.
    #[must_use]
    pub fn tls_url(&self) -> String {
        format!("amqps://guest:guest@127.0.0.1:{}/%2f", self.ports[1])
    }

    /// `ca.pem`, `client.pem` or `client.key`.
    #[must_use]
    pub fn pem(&self, name: &str) -> String {
        std::fs::read_to_string(self.home.join(name)).unwrap()
    }

    /// Runs `rabbitmqctl`.
    pub fn control(&self, arguments: &[&str]) {
        let variables = self.environment.iter().map(|(name, value)| format!("{name}={value}"));
        let variables: Vec<_> = variables.collect();
        let mut words: Vec<_> = variables.iter().map(String::as_str).collect();
        words.push("rabbitmqctl");
        words.extend(arguments);
        self.home.run("env", &words);
    }
}

impl Drop for RabbitMq {
    fn drop(&mut self) {
        for process in std::iter::once(&mut self.node).chain(&mut self.mapper) {
            if process.is_running() {
                process.kill();
            }
        }
    }
}

fn name(port: u16) -> String {
    format!("idem-{port}@localhost")
}

fn spawn(home: &Home, environment: &[(String, String)], command: &str) -> Process {
    let words: Vec<_> = command.split(' ').map(str::to_owned).collect();
    Process::start(home.user, "KILL", environment, &words, &home.path.join("log"))
}

fn start_mapper(home: &Home, environment: &[(String, String)], port: u16) -> Process {
    let mut mapper = spawn(home, environment, &format!("epmd -address 127.0.0.1 -port {port}"));
    let listens = mapper.ready(|_| std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
    listens.unwrap_or_else(|what| panic!("epmd: {what}; `./test.sh --full` installs it\n{}", home.log()));
    mapper
}

fn start_node(home: &Home, environment: &[(String, String)]) -> Process {
    // The log is emptied, since it may tell of an earlier start.
    let log = home.path.join("log");
    std::fs::write(&log, "").unwrap();
    let mut node = spawn(home, environment, "rabbitmq-server -noinput");
    let ready =
        node.ready(|_| String::from_utf8_lossy(&std::fs::read(&log).unwrap()).contains("Server startup complete"));
    ready.unwrap_or_else(|what| panic!("RabbitMQ: {what}\n{}", home.log()));
    node
}

fn certify(home: &Home) {
    let ca = home.join("ca.pem");
    let ca_key = home.join("ca.key");
    for name in ["ca", "server", "client"] {
        let [certificate, key] = ["pem", "key"].map(|ending| home.join(&format!("{name}.{ending}")));
        let subject = format!("/CN={name}");
        let mut words = vec!["req", "-x509", "-nodes", "-newkey", "ec", "-pkeyopt"];
        words.extend([
            "ec_paramgen_curve:P-256",
            "-subj",
            &subject,
            "-out",
            &certificate,
            "-keyout",
            &key,
        ]);
        if name != "ca" {
            words.extend(["-CA", &ca, "-CAkey", &ca_key, "-addext", "basicConstraints=CA:FALSE"]);
            words.extend(["-addext", "subjectAltName=IP:127.0.0.1"]);
        }
        home.run("openssl", &words);
    }
}
