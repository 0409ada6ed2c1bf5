//! Examines the end of an archive file, where a process that died may have left a half-written chunk.

use std::fs::File;
use std::io::{self, Read, Seek as _, SeekFrom};

/// The start of every line.
pub(super) const LINE: &[u8] = br#"{"consumer":"#;

/// The state of an archive's end, and the repair that it needs before more is appended.
pub(crate) enum End {
    /// The file needs no repair.
    Whole,
    /// The file is whole up to this length, and a pruner's unfinished write follows.
    At(u64),
    /// The file is whole up to this length, and what follows has to be replaced by these bytes.
    Replaced(u64, Vec<u8>),
    /// The last line is complete but for its line break, as some editors leave it.
    LacksLineBreak,
}

/// Builds the error for a file that is not an archive of claims.
pub(super) fn foreign() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the file exists and does not look like a claims archive; it was not changed: choose another file",
    )
}

/// Strips the zeros that a power failure leaves if the file already had its new length, but not its content.
pub(super) fn without_zeros(bytes: &[u8]) -> &[u8] {
    let end = bytes.iter().rposition(|byte| *byte != 0);
    &bytes[..end.map_or(0, |end| end + 1)]
}

/// Reads the end of the file. It reads ever more, until `is_enough` accepts the bytes or the whole file is read.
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

/// Examines the end of an uncompressed archive, and returns the repair that it needs before more is appended. Fails if
/// its last line was not written by a pruner, whose lines all start with `LINE`.
pub(super) fn end_of_lines(file: &mut File, length: u64) -> io::Result<End> {
    // Read back as far as two line breaks, so that the tail has the last complete line and whatever follows it.
    let is_enough = |tail: &[u8]| tail.split(|byte| *byte == b'\n').count() > 2;
    let tail = tail(file, length, is_enough)?;
    let (last_line, unfinished) = match tail.iter().rposition(|byte| *byte == b'\n') {
        Some(at) => {
            let before = tail[..at].iter().rposition(|byte| *byte == b'\n');
            (Some(&tail[before.map_or(0, |before| before + 1)..at]), &tail[at + 1..])
        }
        None => (None, tail.as_slice()),
    };

    if last_line.is_some_and(|line| !line.starts_with(LINE)) {
        return Err(foreign());
    }
    if unfinished.is_empty() {
        return Ok(End::Whole);
    }

    // Ignore trailing zeros, which a power failure can leave.
    let written = without_zeros(unfinished);
    // Accept the unfinished last line only if it starts like a line that the pruner writes. A fragment that is shorter
    // than that prefix could come from any program, so it is accepted only after a complete line.
    let is_ours = written.starts_with(LINE) || last_line.is_some() && LINE.starts_with(written);
    if !is_ours {
        return Err(foreign());
    }

    // If the line is valid JSON, only its line break is missing. Otherwise it has to be cut off.
    if serde_json::from_slice::<serde_json::Value>(unfinished).is_ok() {
        return Ok(End::LacksLineBreak);
    }
    Ok(End::At(length - unfinished.len() as u64))
}
