//! Connects to a list of NATS servers, with the credentials in their URLs. The client by itself takes neither a list
//! nor credentials from one string.

use std::error::Error;

use async_nats::{Client, ConnectOptions, ServerAddr};
use percent_encoding::percent_decode_str;

/// The client may try to reconnect once for each listed server, plus this many times for servers that it discovered.
const SPARE_ATTEMPTS: usize = 4;

/// Connects to one of the comma-separated `urls`. Errors never quote the URLs, since a URL may contain a password.
pub async fn connect(urls: &str, options: &ConnectOptions) -> Result<Client, Box<dyn Error + Send + Sync>> {
    let servers = urls.split(',').map(|url| url.trim().parse());
    let servers: Vec<ServerAddr> = servers.collect::<Result<_, _>>()?;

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
    Ok(Box::pin(options.connect(servers)).await?)
}
