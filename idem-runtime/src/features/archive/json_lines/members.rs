//! Compresses an archive file. Each chunk of rows is written as a gzip *member* (a complete gzip stream within the
//! file) that records its own length, so an unfinished member can be told from a damaged one. Members that were written
//! under table format 1 record no length. <https://www.rfc-editor.org/rfc/rfc1952#page-5>

use std::fs::File;
use std::io::{self, Read as _, Write as _};

use flate2::bufread::{GzDecoder, MultiGzDecoder};
use flate2::{Compression, GzBuilder};

use crate::features::archive::json_lines::end::{End, foreign, tail, without_zeros};

/// The comment in the header of every gzip member that a pruner writes. The last member is found by searching backwards
/// for it.
const MARK: &[u8] = b"idem: pruned claims\0";

/// The offset of the member's length in its header. The length's bitwise complement follows, to detect a damaged
/// length.
const LENGTH: usize = 16;

/// The offset of the comment in the header, after the length and its complement.
const COMMENT: usize = LENGTH + 16;

/// Compresses lines into one gzip member, whose header records the member's length.
pub(crate) fn compress(lines: &[u8]) -> io::Result<Vec<u8>> {
    let field = [&b"id"[..], &16_u16.to_le_bytes(), &[0; 16]].concat();
    let mut encoder = GzBuilder::new()
        .extra(field)
        .comment(&MARK[..MARK.len() - 1])
        .write(Vec::new(), Compression::default());
    encoder.write_all(lines)?;
    let mut member = encoder.finish()?;
    let length = member.len() as u64;
    let lengths = [length.to_le_bytes(), (!length).to_le_bytes()].concat();
    member[LENGTH..COMMENT].copy_from_slice(&lengths);
    Ok(member)
}

/// Examines the end of a compressed archive, and returns the repair that it needs before more is appended. Fails if the
/// file is damaged, or is not an archive.
///
/// The file is a sequence of gzip *members*, each of which is a complete gzip stream.
pub(crate) fn end(file: &mut File, length: u64) -> io::Result<End> {
    // Read backwards until the header of the last member that a pruner wrote is found.
    let tail = tail(file, length, |tail| last(tail).is_some())?;
    let Some((start, header)) = last(&tail) else {
        // The file has no complete gzip header written by a pruner. Accept it only if it is empty, because it may
        // belong to another program.
        return if tail.is_empty() {
            Ok(End::Whole)
        } else {
            Err(foreign())
        };
    };

    // Check that member, and get the bytes that follow it.
    let member = &tail[start..];
    let member_start = length - member.len() as u64;
    let rest = match header {
        Header::WithLength => match after_member(member)? {
            Some(rest) => rest,
            // The member is unfinished, so cut it off. Its claims are still in the table.
            None => return Ok(End::At(member_start)),
        },
        // An older header records no length. If such a member does not decompress, keep its complete lines.
        Header::OfFormat1 => {
            let mut decoder = GzDecoder::new(member);
            if io::copy(&mut decoder, &mut io::sink()).is_err() {
                return Ok(End::Replaced(member_start, whole_lines(member)?));
            }
            decoder.into_inner()
        }
    };
    if rest.is_empty() {
        return Ok(End::Whole);
    }

    // Bytes follow the last complete member. If they are the start of a header, a pruner died while it wrote them.
    let begun = without_zeros(rest);
    let is_begun = |header: Header| begun.len() < header.length() && header.starts_with(begun);
    if Header::ALL.into_iter().any(is_begun) {
        return Ok(End::At(length - rest.len() as u64));
    }

    // Otherwise another tool appended to the file. Keep that data if it is valid gzip.
    let mut decoder = MultiGzDecoder::new(rest);
    io::copy(&mut decoder, &mut io::sink()).map_err(|_| damaged())?;
    Ok(End::Whole)
}

/// Checks the member at the start of `bytes`, and returns the bytes after it. Returns `None` if the member is
/// unfinished, and fails if it is damaged.
fn after_member(bytes: &[u8]) -> io::Result<Option<&[u8]>> {
    let Some((member, rest)) = bytes.split_at_checked(own_length(bytes).ok_or_else(damaged)?) else {
        return Ok(None);
    };
    match io::copy(&mut GzDecoder::new(member), &mut io::sink()) {
        Ok(_) => Ok(Some(rest)),
        // A member ends with the checksum and the size of its content, which are never both zero. So zeros there mean
        // that the power failed before the file was synced.
        Err(_) if member.ends_with(&[0; 8]) => Ok(None),
        Err(_) => Err(damaged()),
    }
}

/// Recovers the complete lines of a truncated format 1 member, and compresses them into a new member.
///
/// Format 1 records no length, so a damaged member, whose claims are gone, can look like an unfinished one, whose
/// claims are still in the table. The lines are therefore kept. At worst, they are archived twice.
fn whole_lines(member: &[u8]) -> io::Result<Vec<u8>> {
    // The last four bytes of a finished member are the size of its content. Zeros there come from a power failure.
    let written = if member.ends_with(&[0; 4]) {
        without_zeros(member)
    } else {
        member
    };

    // Decompress as much as possible. A member that was merely cut off runs out of input, and yields JSON that is valid
    // as far as it goes. Anything else is damage.
    let mut text = Vec::new();
    let ended = GzDecoder::new(written).read_to_end(&mut text);
    let is_cut_off = ended.is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof);
    let mut values = serde_json::Deserializer::from_slice(&text).into_iter::<serde_json::Value>();
    let is_json = values.find_map(Result::err).is_none_or(|error| error.is_eof());
    if !is_cut_off || !is_json {
        return Err(damaged());
    }

    // Keep everything up to the last line break.
    match text.iter().rposition(|byte| *byte == b'\n') {
        Some(last) => compress(&text[..=last]),
        None => Ok(Vec::new()),
    }
}

/// Finds the last member that a pruner wrote, and returns its offset and its kind of header.
fn last(bytes: &[u8]) -> Option<(usize, Header)> {
    let starts = (0..bytes.len()).rev().filter(|start| bytes[*start] == 0x1f);
    let mut candidates = starts.flat_map(|start| Header::ALL.map(|header| (start, header)));
    candidates.find(|&(start, header)| {
        let bytes = bytes.get(start..start + header.length());
        bytes.is_some_and(|bytes| header.starts_with(bytes))
    })
}

/// The headers that a pruner has ever written. Each has the magic number, deflate, its flags, no time, two bytes that
/// depend on the compressor, and [`MARK`] as its comment.
#[derive(Clone, Copy)]
enum Header {
    /// Has the flag FEXTRA, and the extra field with the lengths.
    WithLength,
    OfFormat1,
}

impl Header {
    const ALL: [Self; 2] = [Self::WithLength, Self::OfFormat1];

    /// Returns the bytes that the header begins with, and the offset of its comment.
    fn layout(self) -> (&'static [u8], usize) {
        match self {
            Self::WithLength => (
                &[0x1f, 0x8b, 8, 0x14, 0, 0, 0, 0, 0, 0, 20, 0, b'i', b'd', 16, 0],
                COMMENT,
            ),
            Self::OfFormat1 => (&[0x1f, 0x8b, 8, 0x10, 0, 0, 0, 0], 10),
        }
    }

    fn length(self) -> usize {
        self.layout().1 + MARK.len()
    }

    /// Whether `bytes` match the start of this header, apart from the bytes that differ between members.
    fn starts_with(self, bytes: &[u8]) -> bool {
        let (start, comment) = self.layout();
        let is_ours = |(at, byte): (usize, &u8)| match at.checked_sub(comment) {
            Some(at) => MARK.get(at) == Some(byte),
            None => matches!(at, 8 | 9) || start.get(at).is_none_or(|ours| ours == byte),
        };
        bytes.iter().enumerate().all(is_ours)
    }
}

/// Reads the length from a member's header. Returns `None` if it does not match its complement.
fn own_length(member: &[u8]) -> Option<usize> {
    let number = |at: usize| {
        let bytes = member.get(at..at + 8)?.try_into().ok()?;
        Some(u64::from_le_bytes(bytes))
    };
    let length = number(LENGTH)?;
    let complement = number(LENGTH + 8)?;
    if complement != !length {
        return None;
    }
    usize::try_from(length).ok()
}

fn damaged() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "the end of the file is damaged, so some archived claims can no longer be read; nothing was changed. Move the \
         file away, and restore it from a backup. The next run starts a new file",
    )
}
