//! P4: an I/O error in the chain of sources is transient if it comes from the network or the machine; otherwise it is the handler's
//! own.

use std::io::ErrorKind;

use crate::contract::*;

#[derive(Debug, thiserror::Error)]
#[error("the export failed")]
struct ExportFailed(#[source] std::io::Error);

#[test]
fn p4_an_io_error_is_transient_only_if_the_network_or_the_machine_caused_it() {
    for kind in [
        ErrorKind::ConnectionRefused,
        ErrorKind::ConnectionReset,
        ErrorKind::BrokenPipe,
        ErrorKind::StorageFull,
        ErrorKind::TimedOut,
        ErrorKind::UnexpectedEof,
    ] {
        assert!(idem::is_transient(&std::io::Error::from(kind)), "{kind:?}");
        assert!(idem::is_transient(&ExportFailed(kind.into())), "{kind:?}");
        let of_sqlx = Fail::Database(std::io::Error::from(kind).into());
        assert!(of_sqlx.is_transient(), "{kind:?}");
    }
    for kind in [
        ErrorKind::NotFound,
        ErrorKind::InvalidData,
        ErrorKind::PermissionDenied,
        ErrorKind::AlreadyExists,
    ] {
        assert!(!idem::is_transient(&std::io::Error::from(kind)), "{kind:?}");
        assert!(!idem::is_transient(&ExportFailed(kind.into())), "{kind:?}");
    }
}
