//! The end of an archive, where a process that died may have left something half-written.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};

/// How the file ends.
pub(crate) enum End {
    Whole,
    /// Whole up to this length; after it, something of ours was cut off.
    At(u64),
    /// Whole up to this length; what follows has to be replaced by these bytes.
    Replaced(u64, Vec<u8>),
    /// With a complete line of ours whose line break is missing, as some editors leave it.
    LacksLineBreak,
}

pub(super) fn foreign() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the file exists and does not look like a claims archive; it was left as it is: name another file",
    )
}

/// Without the zeros that a power failure leaves if the file already had its new length, but not its content.
pub(super) fn without_zeros(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().rposition(|byte| *byte != 0);
    &bytes[..end.map_or(0, |end| end + 1)]
}

/// The end of the file, read as far back as needed.
pub(super) fn tail(file: &mut File, length: u64, is_enough: impl Fn(&[u8]) -> bool) -> io::Result<Vec<u8>> {
    let mut size = 1 << 20;
    loop {
        let from = length.saturating_sub(size);
        let mut tail = Vec::new();
        file.seek(SeekFrom::Start(from))?;
        Read::by_ref(file).take(length - from).read_to_end(&mut tail)?;
        if from == 0 || is_enough(&tail) {
            return Ok(tail);
        }
        size *= 4;
    }
}
