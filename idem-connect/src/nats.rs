//! Connects to a list of NATS servers, with the credentials in their URLs. The client by itself takes neither a list
//! nor credentials from one string.

use std::error::Error;
use std::path::PathBuf;

use async_nats::{Client, ConnectErrorKind, ConnectOptions, ServerAddr};
use percent_encoding::percent_decode_str;

use crate::tls::{NoTls, catching, provider};

/// The client may try to reconnect once for each listed server, plus this many times for servers that it discovered.
const SPARE_ATTEMPTS: usize = 4;

type BoxError = Box<dyn Error + Send + Sync>;

/// Fails if no connection to these comma-separated URLs can succeed. It contacts no server.
pub fn check(urls: &str) -> Result<(), BoxError> {
    parse(urls, &ConnectOptions::new()).map(drop)
}

/// Connects to one of the comma-separated `urls`. Errors never quote the URLs, since a URL may contain a password.
pub async fn connect(urls: &str, options: &ConnectOptions) -> Result<Client, BoxError> {
    let (servers, options) = parse(urls, options)?;
    catching(async {
        // A server may demand TLS although its URL does not, and the client panics if it then has no provider.
        if provider::is_available() {
            provider::install();
        } else if demands_tls(&servers).await {
            return Err(NoTls("the server asks for TLS").into());
        }
        Ok(Box::pin(options.connect(servers.as_slice())).await?)
    })
    .await
}

/// Whether the first server that answers demands TLS. A root certificate that cannot be read ends this attempt before it
/// needs a provider. It has none of the user's options, so that it never sends credentials without the TLS they ask for.
async fn demands_tls(servers: &[ServerAddr]) -> bool {
    let options = ConnectOptions::new().add_root_certificates(PathBuf::new());
    let connected = Box::pin(options.tls_optional().connect(servers)).await;
    connected.is_err_and(|error| error.kind() == ConnectErrorKind::Tls)
}

/// Returns the servers, and the options with their credentials.
fn parse(urls: &str, options: &ConnectOptions) -> Result<(Vec<ServerAddr>, ConnectOptions), BoxError> {
    let servers = urls.split(',').map(|url| url.trim().parse());
    let servers: Vec<ServerAddr> = servers.collect::<Result<_, _>>()?;
    if servers.iter().any(|server| server.host().is_empty()) {
        return Err("a URL has no host; write it as `nats://HOST:4222`".into());
    }
    if servers.iter().any(asks_for_tls) && !provider::is_available() {
        return Err(NoTls("a URL asks for TLS").into());
    }

    // One client has one login for all servers, so the URLs that have credentials must agree.
    let mut credentials = servers
        .iter()
        .filter_map(|server| Some((server.username()?, server.password())));
    let first = credentials.next();
    if credentials.any(|other| Some(other) != first) {
        return Err("the servers' URLs have different credentials; give them all the same".into());
    }

    // `user:password@host` is a login, and `token@host` is a token.
    let decode = |text: &str| percent_decode_str(text).decode_utf8().map(String::from);
    let options = match first {
        Some((user, Some(password))) => options.clone().user_and_password(decode(user)?, decode(password)?),
        Some((token, None)) => options.clone().token(decode(token)?),
        None => options.clone(),
    };
    // Limit the reconnects. Otherwise a client that has been dropped would keep reconnecting, and then send what it had
    // buffered.
    let options = options.max_reconnects(servers.len() + SPARE_ATTEMPTS);
    Ok((servers, options))
}

fn asks_for_tls(server: &ServerAddr) -> bool {
    matches!(server.scheme(), "tls" | "wss")
}
