//! The options of `idem console`.

use std::net::SocketAddr;

use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// The address and port to listen on; port 0 lets the system choose
    ///
    /// A non-loopback address requires a token of your own, from --token or its environment variable. The console
    /// speaks plain HTTP, so put a proxy with TLS in front of it, or reach it through a tunnel.
    #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:4336")]
    pub(crate) listen: SocketAddr,

    /// The access token, at least 16 characters long; if omitted, a random token is included in the link
    ///
    /// Other users of the machine can read the command line, so prefer the environment variable.
    #[arg(long, env = "IDEM_CONSOLE_TOKEN", hide_env_values = true)]
    pub(crate) token: Option<String>,

    /// Also accept requests for this host name; `localhost` and IP addresses always work
    #[arg(long, value_name = "NAME")]
    pub(crate) host: Vec<String>,

    /// The path under which a proxy serves the console, such as /ops/idem
    ///
    /// The proxy may remove this prefix or keep it. A proxy that sends `X-Forwarded-Prefix` needs no option.
    #[arg(long, value_name = "PATH")]
    pub(crate) base_path: Option<String>,

    /// Disable all changes; the database user then only needs SELECT
    #[arg(long)]
    pub(crate) read_only: bool,

    /// Hide payloads, keys, headers and errors
    #[arg(long)]
    pub(crate) hide_data: bool,
}
