//! Gives rustls a provider of cryptography, and explains a build without TLS.

#[cfg(any(feature = "nats", feature = "rabbitmq", feature = "redis"))]
use std::error::Error;

/// A connection needs TLS, and the program was built without it.
#[derive(Debug)]
pub struct NoTls(pub(crate) &'static str);

impl std::fmt::Display for NoTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{}, but this program was built without TLS; enable the feature `tls` of idem-sqlx",
            self.0
        )
    }
}

impl std::error::Error for NoTls {}

/// Turns a client's panic into a failure to connect. rustls panics if it cannot choose a provider, which is possible in
/// a program that turns on TLS through a client's own features.
#[cfg(any(feature = "nats", feature = "rabbitmq", feature = "redis"))]
pub(crate) async fn catching<T>(
    connecting: impl Future<Output = Result<T, Box<dyn Error + Send + Sync>>>,
) -> Result<T, Box<dyn Error + Send + Sync>> {
    use futures_util::FutureExt as _;

    let connecting = std::panic::AssertUnwindSafe(Box::pin(connecting));
    connecting.catch_unwind().await.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message");
        Err(format!("its client has panicked while connecting: {text}").into())
    })
}

/// The process's default provider, from which the clients of NATS and Redis get their cryptography.
#[cfg(any(feature = "nats", all(feature = "redis", feature = "tls")))]
#[cfg_attr(not(feature = "nats"), allow(dead_code, reason = "Redis only installs it"))]
pub(crate) mod provider {
    use rustls::crypto::CryptoProvider;

    pub(crate) fn is_installed() -> bool {
        CryptoProvider::get_default().is_some()
    }

    pub(crate) fn is_available() -> bool {
        is_installed() || !linked().is_empty()
    }

    /// Installs a default provider if several are linked and the program has not chosen. A single one is left to
    /// rustls, which installs it only once a connection needs it. Call this as late as possible, since the program's
    /// own `install_default` would fail afterwards.
    pub(crate) fn install() {
        if !is_installed()
            && let [preferred, _, ..] = linked().as_slice()
        {
            // This only fails if another thread has just installed one.
            preferred.clone().install_default().ok();
        }
    }

    /// Returns the providers that rustls was built with, the preferred one first. Any crate may have turned one on,
    /// so our own features do not tell.
    #[allow(
        unused_imports,
        clippy::wildcard_imports,
        reason = "only a glob import may find nothing"
    )]
    #[allow(
        clippy::useless_conversion,
        reason = "it converts rustls's result, but not the stand-in's"
    )]
    #[allow(deprecated, reason = "ring is second choice, but sqlx links it anyway")]
    fn linked() -> Vec<CryptoProvider> {
        use self::{missing as aws_lc_rs, missing as ring};
        {
            // In this block, each module that rustls has hides the stand-in of the same name.
            use rustls::crypto::*;
            let first: Option<CryptoProvider> = aws_lc_rs::default_provider().into();
            let second: Option<CryptoProvider> = ring::default_provider().into();
            first.into_iter().chain(second).collect()
        }
    }

    /// Stands in for the module of a provider that is not linked.
    #[allow(dead_code, reason = "both providers may be linked")]
    mod missing {
        pub(super) fn default_provider() -> Option<super::CryptoProvider> {
            None
        }
    }
}
