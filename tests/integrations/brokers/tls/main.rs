//! Runs `program.rs` against servers that demand TLS, built with the feature `tls` and without it. The workspace turns on
//! every feature, so `.ci/packages` builds both in a crate outside it. `.ci/release packages` does all this.
//!
//! The build with TLS has both of rustls's providers, because the client of SQS links the second. The servers' CA takes
//! the place of the system's roots, through `SSL_CERT_FILE`.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

use std::path::{Path, PathBuf};
use std::process::Command;

use idem_consume_tests::secure::Certificates;
use idem_tests::Fixture;
use idem_tests::own::{MariaDb, MessageServer, Postgres, RabbitMq, Settings, free_port};
use tokio::task::block_in_place;

const REMEDY: &str = "enable the feature `tls` of idem-sqlx";

struct Programs {
    with_tls: PathBuf,
    without_tls: PathBuf,
    /// The variables of each run.
    environment: Vec<(&'static str, String)>,
}

/// A program that `.ci/packages` has built.
fn built(name: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    let program = root.join("target/user").join(name);
    assert!(program.exists(), "`{name}` is missing: run `.ci/packages`");
    program
}

impl Programs {
    async fn run(&self, program: &Path, kind: &str, url: &str) -> std::process::Output {
        let database = Fixture::<sqlx::Postgres>::new().await;
        let mut command = Command::new("timeout");
        command.arg("3m").arg(program).args([kind, url]);
        command
            .envs(self.environment.clone())
            .env("DATABASE_URL", &database.url);
        block_in_place(|| command.output()).unwrap()
    }

    /// Checks that the build without TLS works with a server that does not ask for it.
    async fn check_plain(&self, kind: &str, url: &str) {
        let output = self.run(&self.without_tls, kind, url).await;
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{kind}: {printed}");
    }

    /// Checks that the build with TLS works, and that the other one fails with these words and without a panic.
    async fn check(&self, kind: &str, url: &str, words: &str) {
        for (program, has_tls) in [(&self.with_tls, true), (&self.without_tls, false)] {
            let output = self.run(program, kind, url).await;
            let printed = String::from_utf8_lossy(&output.stderr);
            println!("== {url}, TLS: {has_tls}\n{printed}");
            assert_eq!(output.status.code(), Some(i32::from(!has_tls)), "{kind}");
            assert!(
                !printed.contains("panicked") && (has_tls || printed.contains(words)),
                "{kind}"
            );
        }
    }
}

/// Gives a server's user its own copies of the certificate and the key, and returns their paths.
fn copy_for(user: &str, certificates: &Certificates, directory: &Path) -> [String; 2] {
    let [_, certificate, key] = certificates.paths();
    [(certificate, "server.crt"), (key, "server.key")].map(|(file, name)| {
        let copy = directory.join(name);
        std::fs::copy(file, &copy).unwrap();
        // This fails for a user other than root, whose servers run as that user anyway.
        Command::new("chown").arg(user).arg(&copy).output().unwrap();
        copy.display().to_string()
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_feature_reaches_every_server_over_tls_and_a_build_without_it_says_so() {
    let certificates = Certificates::make();
    let [ca, certificate, key] = certificates.paths();
    let rabbit = block_in_place(RabbitMq::start);
    let roots = format!("{ca}.all");
    std::fs::write(&roots, std::fs::read_to_string(&ca).unwrap() + &rabbit.pem("ca.pem")).unwrap();
    let programs = Programs {
        with_tls: built("with-tls"),
        without_tls: built("without-tls"),
        environment: vec![
            ("SSL_CERT_FILE", roots),
            ("CLIENT_CERTIFICATE", rabbit.pem("client.pem")),
            ("CLIENT_KEY", rabbit.pem("client.key")),
        ],
    };
    programs.check("rabbitmq", &rabbit.tls_url(), REMEDY).await;

    let mut postgres = Postgres::start(Settings::default());
    postgres.stop();
    let data = postgres.directory().join("data");
    copy_for("postgres", &certificates, &data);
    std::fs::write(data.join("postgresql.auto.conf"), "ssl = on\n").unwrap();
    postgres.run();
    let url = postgres.url("postgres").replace("disable", "verify-full");
    programs.check("postgres", &url, "TLS support").await;

    let mut mariadb = MariaDb::prepare(Settings::default());
    let [own_certificate, own_key] = copy_for("mysql", &certificates, mariadb.directory());
    mariadb.run(&[
        &format!("--ssl-cert={own_certificate}"),
        &format!("--ssl-key={own_key}"),
    ]);
    let url = mariadb.url("test").replace("disabled", "verify_identity");
    programs.check("mysql", &url, "TLS support").await;

    let mut nats = MessageServer::nats();
    programs.check_plain("nats", nats.url()).await;
    nats.restart_with(&["--tls", "--tlscert", &certificate, "--tlskey", &key]);
    programs.check("nats", nats.url(), REMEDY).await;
    programs
        .check("nats", &nats.url().replace("nats:", "tls:"), REMEDY)
        .await;

    let port = free_port().to_string();
    let files = ["--tls-cert-file", &certificate, "--tls-key-file", &key];
    let redis = MessageServer::redis_with(&[&files[..], &["--tls-auth-clients", "no", "--tls-port", &port]].concat());
    programs.check_plain("redis", redis.url()).await;
    programs
        .check("redis", &format!("rediss://127.0.0.1:{port}"), REMEDY)
        .await;

    let (_kafka, address) = certificates.kafka(&[]).await;
    programs.check("kafka", &address, REMEDY).await;

    let moto = MessageServer::moto();
    let address = certificates.proxy(moto.url().trim_start_matches("http://")).await;
    programs
        .check("sqs", &format!("https://{address}"), "No HTTP client")
        .await;
}
