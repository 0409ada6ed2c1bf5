//! The addresses on which a service can listen.

use std::net::{IpAddr, SocketAddr, SocketAddrV4, SocketAddrV6};

/// An address to listen on: text such as `"0.0.0.0:8080"`, a [`SocketAddr`], or an IP address and a port.
///
/// `Kind` is inferred. It exists so that the trait can be implemented both for every `Into<String>` and for the
/// standard library's address types.
#[diagnostic::on_unimplemented(
    message = "a service cannot listen on a `{Self}`",
    label = "expected an address",
    note = "write text such as `\"0.0.0.0:8080\"`, a `SocketAddr`, or `([0, 0, 0, 0], port)`",
    note = "pass a `tokio::net::TcpListener` that you have bound yourself to `serve_on`"
)]
pub trait ListenAddress<Kind> {
    #[doc(hidden)]
    fn into_text(self) -> String;
}

#[diagnostic::do_not_recommend]
impl<T: Into<String>> ListenAddress<String> for T {
    fn into_text(self) -> String {
        self.into()
    }
}

#[diagnostic::do_not_recommend]
impl<I: Into<IpAddr>> ListenAddress<SocketAddr> for (I, u16) {
    fn into_text(self) -> String {
        SocketAddr::from(self).to_string()
    }
}

macro_rules! sockets {
    ($($socket:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl ListenAddress<SocketAddr> for $socket {
            fn into_text(self) -> String {
                self.to_string()
            }
        }
    )*};
}

sockets!(SocketAddr, &SocketAddr, SocketAddrV4, SocketAddrV6);
