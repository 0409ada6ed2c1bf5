//! The choice of rustls's cryptography, for programs that link more than one provider.

/// Makes ring the process's rustls provider, unless the process has one already.
///
/// Call this at the start of `main` if a database's URL has `sslmode=verify-ca`, or MySQL's `ssl-mode=verify_ca`. In that mode,
/// sqlx asks rustls for the default provider, and rustls panics if the program links two and has installed neither. The feature
/// `tls` links ring, and the AWS SDK, among others, links aws-lc-rs.
///
/// idem cannot do this for you: you connect before you first call it, and a provider installed before `main` would make your
/// own call of rustls's `install_default` fail.
///
/// idem's own clients work beside any other provider. To choose their default, install it before you run the service.
/// For another TLS library, leave the feature `tls` out, and enable the features of sqlx and of the broker's client
/// yourself.
#[allow(deprecated, reason = "ring is the provider that sqlx uses in all other modes")]
pub fn install_tls_provider() {
    // An error means that a provider is installed already, which is just as good.
    let _ = rustls::crypto::ring::default_provider().install_default();
}
