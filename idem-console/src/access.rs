//! Decides who may use the console, and under which host names.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::request::Parts;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

use crate::error::Error;

/// Authentication for a console. Every console requires it.
///
/// The console accepts requests for `localhost` and for IP addresses. Allow any other name with [`host`](Self::host).
///
/// # Example
///
/// ```
/// use idem_console::Access;
///
/// # fn main() -> Result<(), idem_console::Error> {
/// // In production: one token for all replicas, which you read from your configuration.
/// let shared = Access::token("replace-this-with-a-secret")?.host("admin.example.org");
///
/// // On your own machine: a random token, which is part of the console's link.
/// let local = Access::random_token()?;
///
/// // Behind your own login, which puts an `Admin` into each request.
/// #[derive(Clone)]
/// struct Admin(String);
/// let login = Access::login(|request| Some(request.extensions.get::<Admin>()?.0.clone()));
/// # Ok(())
/// # }
/// ```
///
/// # Refusals
///
/// A request without the right token gets a 401 with the sign-in form. A request gets a 403 if your login refuses it,
/// if its host name is not allowed, or if it asks for a change and comes from another origin.
#[derive(Clone)]
#[must_use]
pub struct Access {
    pub(crate) proof: Proof,
    hosts: Vec<String>,
}

type Login = dyn Fn(&Parts) -> Option<String> + Send + Sync;

/// How visitors prove that they may enter.
#[derive(Clone)]
pub(crate) enum Proof {
    Token(Token),
    Login(Arc<Login>),
}

#[derive(Clone)]
pub(crate) struct Token {
    secret: String,
    pub(crate) is_random: bool,
}

impl Access {
    /// Requires this token. A browser asks for it once; a script sends `Authorization: Bearer TOKEN`.
    ///
    /// # Errors
    ///
    /// [`Error::Token`] unless it has 16 to 256 visible ASCII characters.
    pub fn token(secret: impl Into<String>) -> Result<Self, Error> {
        let secret = secret.into();
        if !(16..=256).contains(&secret.len()) || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(Error::Token);
        }
        let is_random = false;
        Ok(Self::new(Proof::Token(Token { secret, is_random })))
    }

    /// Requires a new random token, which is included in the [link](Self::link). This only works on loopback addresses.
    /// Each process has its own token, so replicas behind a load balancer need the same [`token`](Self::token) instead.
    ///
    /// # Errors
    ///
    /// [`Error::Random`] if the operating system cannot supply random numbers.
    pub fn random_token() -> Result<Self, Error> {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).map_err(|error| Error::Random(error.to_string()))?;
        let secret = hex::encode(bytes);
        let is_random = true;
        Ok(Self::new(Proof::Token(Token { secret, is_random })))
    }

    /// Uses your own authentication. For each request, `visitor` returns the name under which changes are logged, or `None`
    /// to refuse it.
    pub fn login(visitor: impl Fn(&Parts) -> Option<String> + Send + Sync + 'static) -> Self {
        Self::new(Proof::Login(Arc::new(visitor)))
    }

    /// Also accepts requests for this host name, such as `admin.example.org`, on any port.
    pub fn host(mut self, name: impl Into<String>) -> Self {
        self.hosts.push(without_port(&name.into()).to_owned());
        self
    }

    /// Returns the link to a console that is served on this address, under a path such as `/console` or the empty one.
    /// A random token is part of the link. A token that you have set is not, because links end up in logs.
    ///
    /// # Errors
    ///
    /// [`Error::Exposed`] if the address is not on loopback, unless you have set a [token](Self::token).
    pub fn link(&self, address: SocketAddr, path: &str) -> Result<String, Error> {
        if let Proof::Token(token) = &self.proof
            && !token.is_random
        {
            return Ok(format!("http://{address}{path}/"));
        }
        if !address.ip().is_loopback() {
            return Err(Error::Exposed(address));
        }
        match &self.proof {
            Proof::Token(token) => Ok(format!("http://{address}{path}/?token={}", token.secret)),
            Proof::Login(_) => Ok(format!("http://{address}{path}/")),
        }
    }

    fn new(proof: Proof) -> Self {
        let hosts = Vec::new();
        Self { proof, hosts }
    }

    /// Accepts only IP addresses, `localhost` and the configured names. This prevents DNS rebinding: an attacker could
    /// point their own name at this machine, and their page would count as the console's origin.
    pub(crate) fn allows_host(&self, host: &str) -> bool {
        let name = without_port(host);
        let mut names = self.hosts.iter().map(String::as_str).chain(["localhost"]);
        name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || names.any(|known| known.eq_ignore_ascii_case(name))
    }
}

fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((name, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => name,
        _ => host,
    }
}

impl Token {
    pub(crate) fn is(&self, offered: &str) -> bool {
        are_equal(offered, &self.secret)
    }

    /// The cookie of a browser that has signed in, as `name=value`. Browsers share cookies among the ports of a host, so
    /// each token has its own name.
    pub(crate) fn cookie(&self) -> String {
        let derived = |purpose| hex::encode(Sha256::digest(format!("idem console {purpose} {}", self.secret)));
        format!("idem_console_{:.8}={}", derived("name"), derived("session"))
    }
}

/// Compares two secrets in constant time.
pub(crate) fn are_equal(one: &str, other: &str) -> bool {
    Sha256::digest(one)[..].ct_eq(&Sha256::digest(other)[..]).into()
}

/// Leaves out the token.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("hosts", &self.hosts)
            .finish_non_exhaustive()
    }
}
