//! A private CA, and a proxy that puts TLS before a server that has none.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::missing_panics_doc,
    reason = "a test that cannot go on fails"
)]

use std::process::Command;
use std::sync::Arc;

use tempfile::TempDir;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// A CA's certificate in `ca.pem`, and one for 127.0.0.1 in `peer.pem` and `peer.key`, which serves both the server and
/// the client.
pub struct Certificates(TempDir);

impl Certificates {
    /// Makes them with `openssl`.
    #[must_use]
    pub fn make() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let make = |arguments: &str| {
            let common = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
            let mut openssl = Command::new("openssl");
            openssl.args(common.split(' ')).args(arguments.split_whitespace());
            let made = openssl.current_dir(&folder).output();
            let made = made.expect("`openssl` is missing: run `./test.sh --full`");
            assert!(made.status.success(), "{made:?}");
        };
        make("-subj /CN=authority -keyout ca.key -out ca.pem");
        make(
            "-subj /CN=peer -keyout peer.key -out peer.pem -CA ca.pem -CAkey ca.key
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE",
        );
        Self(folder)
    }

    /// The paths of the CA's certificate, the peer's certificate and its key.
    #[must_use]
    pub fn paths(&self) -> [String; 3] {
        ["ca.pem", "peer.pem", "peer.key"].map(|name| self.0.path().join(name).display().to_string())
    }

    /// Accepts TLS on a new port, and forwards to this address. Returns its own address. It installs no default provider
    /// of cryptography.
    pub async fn proxy(&self, server: &str) -> String {
        let [_, certificate, key] = self.paths();
        let certificate = CertificateDer::from_pem_file(certificate).unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![certificate], PrivateKeyDer::from_pem_file(key).unwrap());
        let acceptor = TlsAcceptor::from(Arc::new(config.unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let server = server.to_owned();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let accepting = acceptor.accept(client);
                let server = server.clone();
                tokio::spawn(async move {
                    let mut client = accepting.await?;
                    tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await
                });
            }
        });
        address
    }

    /// Starts Tansu with these flags, behind a [proxy](Self::proxy). Returns its process, and the proxy's address.
    pub async fn kafka(&self, flags: &[&str]) -> (tokio::process::Child, String) {
        let program = std::env::var("IDEM_TEST_TANSU").expect("Tansu is missing: run `./test.sh --full`");
        let plain = format!("127.0.0.1:{}", idem_tests::own::free_port());
        let secure = self.proxy(&plain).await;
        let server = tokio::process::Command::new("setpriv")
            .args(["--pdeathsig", "KILL", &program, "broker", "--silent"])
            .args(["--listener-url", &format!("tcp://{plain}")])
            .args(["--advertised-listener-url", &format!("tcp://{secure}")])
            .args(flags)
            .stdout(std::process::Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        idem_tests::consuming::until("Tansu", async || TcpStream::connect(&plain).await.is_ok()).await;
        (server, secure)
    }
}
