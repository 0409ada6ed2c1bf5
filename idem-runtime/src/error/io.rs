//! Classifies I/O errors: which are transient, and which show that a server could not be reached.

use std::error::Error as StdError;
use std::io::{self, ErrorKind};

use crate::error::chain::{downcast, links};
use crate::error::unanswered::is_unanswered;

/// OS error codes that mean that no connection could be made, and that have no [`ErrorKind`]: `ENFILE`, `EMFILE`,
/// `ENOBUFS` and `EHOSTDOWN`. The list for Windows also has the codes of a failed DNS lookup.
const CODES: &[i32] = if cfg!(windows) {
    &[4, 10024, 10055, 10064, 11001, 11002, 11003, 11004]
} else if cfg!(any(target_os = "linux", target_os = "android")) {
    &[23, 24, 105, 112]
} else if cfg!(any(target_vendor = "apple", target_os = "freebsd")) {
    &[23, 24, 55, 64]
} else {
    &[23, 24]
};

/// The start of the standard library's message for a failed DNS lookup. On Unix, that error has neither a kind nor a
/// code, so only its text identifies it. A test provokes the error, to notice if the text changes.
const FAILED_LOOKUP: &str = "failed to lookup address information";

/// Whether this is an I/O error of the network or of an exhausted resource, which a retry may overcome. Other I/O
/// errors can be the message's fault, for example if it is not valid text, or names a missing file.
pub(crate) fn is_transient_io(link: &(dyn StdError + 'static)) -> bool {
    is_unreachable(link)
        || downcast(link).is_some_and(|error: &io::Error| match error.kind() {
            ErrorKind::BrokenPipe
            | ErrorKind::ConnectionAborted
            | ErrorKind::ConnectionReset
            | ErrorKind::Interrupted
            | ErrorKind::NotConnected
            | ErrorKind::QuotaExceeded
            | ErrorKind::ResourceBusy
            | ErrorKind::StaleNetworkFileHandle
            | ErrorKind::StorageFull
            | ErrorKind::TimedOut
            // A server went away in the middle of an answer.
            | ErrorKind::UnexpectedEof
            | ErrorKind::WouldBlock => true,
            // Without an OS error code, this is a failed allocation. That is permanent, because its size may have come
            // from the message.
            ErrorKind::OutOfMemory => error.raw_os_error().is_some(),
            _ => false,
        })
}

/// Whether no connection could be made, so the other side has seen nothing of the message.
pub(crate) fn is_unreachable(link: &(dyn StdError + 'static)) -> bool {
    if is_connect_timeout(link) {
        return true;
    }
    downcast(link).is_some_and(|error: &io::Error| match error.kind() {
        // `AddrInUse` and `AddrNotAvailable` count because a client gets them when no local port is free.
        ErrorKind::AddrInUse
        | ErrorKind::AddrNotAvailable
        | ErrorKind::ConnectionRefused
        | ErrorKind::HostUnreachable
        | ErrorKind::NetworkDown
        | ErrorKind::NetworkUnreachable => true,
        _ => match error.raw_os_error() {
            Some(code) => CODES.contains(&code),
            None => error.to_string().starts_with(FAILED_LOOKUP),
        },
    })
}

/// Whether hyper's client has run out of time while it was connecting. Its other errors at that step, such as an invalid
/// certificate, are judged by their sources.
fn is_connect_timeout(link: &(dyn StdError + 'static)) -> bool {
    let is_timeout = |source| {
        is_unanswered(source) || downcast::<io::Error>(source).map(io::Error::kind) == Some(ErrorKind::TimedOut)
    };
    link.to_string() == "client error (Connect)" && links(link).any(is_timeout)
}
