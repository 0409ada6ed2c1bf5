//! Tests that an archive survives writes that are cut off, and leaves other files alone.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod format_1;

use std::io::Read as _;

use flate2::Compression;
use flate2::bufread::MultiGzDecoder;

use super::*;
use crate::backend::prune::RemovedClaim;
use crate::features::archive::json_lines::end::LINE;

fn claims(from: usize, count: usize) -> Vec<Line> {
    (from..from + count)
        .map(|number| RemovedClaim {
            consumer: "billing".to_owned(),
            message_id: format!("evt \"{number}\"\n"),
            day: if number % 2 == 0 {
                Some("2026-11-30".to_owned())
            } else {
                None
            },
            processed_at: "2026-11-30T08:46:20.000000Z".to_owned(),
            fingerprint: if number % 3 == 0 { Some(vec![0, 171]) } else { None },
            result: if number % 5 == 0 {
                Some("{\"a\":1}".to_owned())
            } else {
                None
            },
        })
        .map(|claim| claim.line())
        .collect()
}

impl JsonLines {
    /// Appends the claims and keeps them, as the pruner does when its COMMIT succeeds.
    fn keep(&self, claims: &[Line]) -> io::Result<()> {
        self.append(claims)?.is_kept = true;
        Ok(())
    }
}

/// A temporary folder for one test.
struct Folder(PathBuf);

impl Folder {
    fn new(name: &str) -> Self {
        let path = std::env::temp_dir().join(format!("idem-{name}-{}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&self.0).ok();
    }
}

fn numbers(bytes: &[u8], is_compressed: bool) -> Vec<String> {
    let mut text = String::new();
    if is_compressed {
        MultiGzDecoder::new(bytes).read_to_string(&mut text).unwrap();
    } else {
        text = String::from_utf8(bytes.to_vec()).unwrap();
    }
    let id = |line| {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        assert_eq!(line["consumer"], "billing");
        line["message_id"].as_str().unwrap().to_owned()
    };
    text.lines().map(id).collect()
}

fn ids(count: usize) -> Vec<String> {
    let id = |line: Line| line.into_iter().find(|(name, _)| *name == "message_id").unwrap().1;
    claims(0, count).into_iter().map(id).collect()
}

#[test]
fn optional_fields_are_written_only_for_claims_that_have_them() {
    let folder = Folder::new("fields");
    let path = folder.0.join("claims.jsonl");
    JsonLines::new(path.clone(), false).keep(&claims(0, 2)).unwrap();
    assert_eq!(
        std::fs::read_to_string(path).unwrap(),
        concat!(
            r#"{"consumer":"billing","message_id":"evt \"0\"\n","day":"2026-11-30","processed_at":"2026-11-30T08:46:20.000000Z","fingerprint":"00ab","result":"{\"a\":1}"}"#,
            "\n",
            r#"{"consumer":"billing","message_id":"evt \"1\"\n","processed_at":"2026-11-30T08:46:20.000000Z"}"#,
            "\n"
        )
    );
}

/// The file is cut off at every byte of the second chunk, as when the process dies there.
#[test]
fn a_truncated_last_chunk_is_repaired_without_losing_a_claim() {
    for is_compressed in [false, true] {
        let folder = Folder::new(if is_compressed { "cut-gz" } else { "cut" });
        let path = folder.0.join("claims");
        let open = || JsonLines::new(path.clone(), is_compressed);
        open().keep(&claims(0, 30)).unwrap();
        let first = std::fs::metadata(&path).unwrap().len();
        open().keep(&claims(30, 3)).unwrap();
        let whole = std::fs::read(&path).unwrap();
        assert_eq!(numbers(&whole, is_compressed), ids(33));
        for length in usize::try_from(first).unwrap()..whole.len() {
            std::fs::write(&path, &whole[..length]).unwrap();
            // Append the chunk again, as the next pruner run would. Complete lines of the truncated chunk stay in the
            // file, so their claims appear twice, and none is lost.
            open().keep(&claims(30, 3)).unwrap();
            let mut written = numbers(&std::fs::read(&path).unwrap(), is_compressed);
            written.dedup();
            let twice = written.len() - 33;
            assert!(twice == 0 || !is_compressed, "a member is whole or gone");
            written.drain(30..30 + twice);
            assert_eq!(written, ids(33), "cut at {length}");
        }
    }
}

/// The file is cut off at each byte of its only chunk, except within the first few bytes: a disk writes whole blocks,
/// so a crash cannot leave so short a file.
#[test]
fn a_truncated_first_chunk_is_repaired_without_losing_a_claim() {
    for (is_compressed, least) in [(false, LINE.len()), (true, 52)] {
        let folder = Folder::new(if is_compressed { "first-gz" } else { "first" });
        let path = folder.0.join("claims");
        let open = || JsonLines::new(path.clone(), is_compressed);
        open().keep(&claims(0, 1)).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for length in [0].into_iter().chain(least..whole.len()) {
            std::fs::write(&path, &whole[..length]).unwrap();
            open().keep(&claims(0, 1)).unwrap();
            // If only the line break was missing, the claim is written twice.
            let mut written = numbers(&std::fs::read(&path).unwrap(), is_compressed);
            written.dedup();
            assert_eq!(written, ids(1), "cut at {length}");
        }
    }
}

#[test]
fn a_file_that_is_not_an_archive_is_rejected_and_left_unchanged() {
    let folder = Folder::new("foreign");
    let path = folder.0.join("claims");
    let other = b"{\"consumer\":\"a\"}\nnot a claim\n";
    for content in [
        &[7; 1000][..],
        b"my only copy",
        b"line\n",
        b"a\nb",
        b"{",
        b"{\"con",
        b"\x1f\x8b",
        &[0; 50],
        other,
    ] {
        for is_compressed in [false, true] {
            std::fs::write(&path, content).unwrap();
            let appended = JsonLines::new(path.clone(), is_compressed).keep(&claims(0, 1));
            assert_eq!(appended.unwrap_err().kind(), io::ErrorKind::InvalidData);
            assert_eq!(std::fs::read(&path).unwrap(), content);
        }
    }
}

#[test]
fn claims_survive_when_another_tool_has_edited_or_extended_the_archive() {
    let folder = Folder::new("appended");
    let path = folder.0.join("claims");
    // Simulate an editor that removes the last line break of an uncompressed archive.
    let plain = JsonLines::new(path.clone(), false);
    plain.keep(&claims(0, 3)).unwrap();
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, whole.trim_ascii_end()).unwrap();
    plain.keep(&claims(3, 1)).unwrap();
    assert_eq!(numbers(&std::fs::read(&path).unwrap(), false), ids(4));
    // Simulate another gzip tool that appends its own member to a compressed archive.
    let path = folder.0.join("claims.gz");
    let compressed = JsonLines::new(path.clone(), true);
    compressed.keep(&claims(0, 2)).unwrap();
    let mut theirs = flate2::write::GzEncoder::new(Vec::new(), Compression::fast());
    let mut line = Vec::new();
    write_line(&claims(2, 1)[0], &mut line).unwrap();
    theirs.write_all(&line).unwrap();
    theirs.write_all(b"\n").unwrap();
    let mut file = File::options().append(true).open(&path).unwrap();
    file.write_all(&theirs.finish().unwrap()).unwrap();
    compressed.keep(&claims(3, 1)).unwrap();
    assert_eq!(numbers(&std::fs::read(&path).unwrap(), true), ids(4));
}

/// If the chunk stayed in the file, the next run would archive its claims a second time.
#[test]
fn a_chunk_is_removed_from_the_file_if_its_delete_does_not_commit() {
    for is_compressed in [false, true] {
        let folder = Folder::new(if is_compressed { "back-gz" } else { "back" });
        let path = folder.0.join("claims");
        let lines = JsonLines::new(path.clone(), is_compressed);
        drop(lines.append(&claims(0, 3)).unwrap());
        assert_eq!(std::fs::read(&path).unwrap(), b"");
        lines.keep(&claims(0, 3)).unwrap();
        drop(lines.append(&claims(3, 3)).unwrap());
        assert_eq!(numbers(&std::fs::read(&path).unwrap(), is_compressed), ids(3));
    }
}

/// Damages each byte of the last chunk in turn, including its header.
#[test]
fn a_damaged_archive_is_left_unchanged() {
    let folder = Folder::new("damaged");
    let path = folder.0.join("claims");
    let lines = JsonLines::new(path.clone(), true);
    lines.keep(&claims(0, 2)).unwrap();
    let first = usize::try_from(std::fs::metadata(&path).unwrap().len()).unwrap();
    lines.keep(&claims(2, 20)).unwrap();
    let whole = std::fs::read(&path).unwrap();
    for place in first..whole.len() {
        for bit in [0x01, 0x80] {
            let mut damaged = whole.clone();
            damaged[place] ^= bit;
            std::fs::write(&path, &damaged).unwrap();
            let appended = lines.keep(&claims(22, 1));
            let after = std::fs::read(&path).unwrap();
            // The append may succeed, because gzip ignores some bits. All claims must then be readable. If the append
            // fails, the file must be unchanged.
            if appended.is_ok() {
                assert_eq!(numbers(&after, true), ids(23), "byte {place}");
            } else {
                assert_eq!(after, damaged, "byte {place}");
            }
        }
    }
}

/// After a power failure, the file has its new length, but zeros in place of some of its content.
#[test]
fn zeros_left_by_a_power_failure_are_removed_before_the_next_append() {
    for is_compressed in [false, true] {
        let folder = Folder::new(if is_compressed { "power-gz" } else { "power" });
        let path = folder.0.join("claims");
        let lines = JsonLines::new(path.clone(), is_compressed);
        lines.keep(&claims(0, 3)).unwrap();
        let first = std::fs::read(&path).unwrap();
        lines.keep(&claims(3, 2)).unwrap();
        let whole = std::fs::read(&path).unwrap();
        for length in first.len()..whole.len() - 8 {
            let mut torn = whole[..length].to_vec();
            torn.resize(whole.len(), 0);
            std::fs::write(&path, torn).unwrap();
            lines.keep(&claims(3, 2)).unwrap();
            let mut written = numbers(&std::fs::read(&path).unwrap(), is_compressed);
            // Remove the repeated claim before comparing: a complete line of the damaged chunk stays in the file, so
            // its claim appears twice.
            written.dedup();
            if written.len() == 6 {
                written.remove(3);
            }
            assert_eq!(written, ids(5), "{length}");
        }
    }
}

/// Tools for log rotation move a file away while a program is still appending to it.
#[test]
fn a_new_file_is_created_after_the_archive_is_moved_away() {
    let folder = Folder::new("moved");
    let path = folder.0.join("claims");
    let moved = folder.0.join("claims.1");
    let lines = JsonLines::new(path.clone(), false);
    lines.keep(&claims(0, 2)).unwrap();
    std::fs::rename(&path, &moved).unwrap();
    lines.keep(&claims(2, 1)).unwrap();
    assert_eq!(numbers(&std::fs::read(&moved).unwrap(), false), ids(2));
    assert_eq!(numbers(&std::fs::read(&path).unwrap(), false), ids(3)[2..]);
}

#[test]
fn appending_fails_while_another_writer_holds_the_file_lock() {
    let folder = Folder::new("locked");
    let path = folder.0.join("claims");
    let lines = JsonLines::new(path, false);
    let writing = lines.open().unwrap();
    let error = lines.keep(&claims(0, 1)).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    drop(writing);
    lines.keep(&claims(0, 1)).unwrap();
}

#[test]
fn the_lock_ends_with_its_chunk_although_a_child_process_still_shares_the_open_file() {
    let folder = Folder::new("shared");
    let lines = JsonLines::new(folder.0.join("claims.jsonl"), false);
    let chunk = lines.append(&claims(0, 1)).unwrap();
    // A clone shares the open file and its lock, just as a forked process does.
    let _inherited = chunk.file.try_clone().unwrap();
    drop(chunk);

    lines.keep(&claims(0, 1)).unwrap();

    assert_eq!(std::fs::read_to_string(&lines.path).unwrap().lines().count(), 1);
}

#[cfg(unix)]
#[test]
fn a_new_archive_is_readable_only_by_its_owner() {
    use std::os::unix::fs::PermissionsExt as _;

    let path = std::env::temp_dir().join(format!("idem-private-{}.jsonl", std::process::id()));
    let appended = JsonLines::new(path.clone(), false).append(&claims(0, 1)).unwrap();
    std::fs::remove_file(path).unwrap();
    assert_eq!(appended.file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
}
