//! Tests archives of format 1, whose gzip members record no length. `tests/compat/stored` has files that the old
//! release itself wrote.

use super::*;

fn member(claims: &[Line]) -> Vec<u8> {
    let builder = flate2::GzBuilder::new().comment("idem: pruned claims");
    let mut encoder = builder.write(Vec::new(), Compression::default());
    for claim in claims {
        let mut line = Vec::new();
        write_line(claim, &mut line).unwrap();
        encoder.write_all(&[line, vec![b'\n']].concat()).unwrap();
    }
    encoder.finish().unwrap()
}

/// The last chunk is cut off at every byte, by the death of the process or by a power failure.
#[test]
fn p17_appending_to_a_truncated_format_1_archive_loses_no_claim() {
    let folder = Folder::new("format-1-torn");
    let path = folder.0.join("claims");
    let lines = JsonLines::new(path.clone(), true);
    let first = member(&claims(0, 5));
    let second = member(&claims(5, 40));
    for length in 0..=second.len() {
        for padded in [length, second.len().max(length + 8)] {
            let mut torn = second[..length].to_vec();
            torn.resize(padded, 0);
            std::fs::write(&path, [first.as_slice(), &torn].concat()).unwrap();
            lines.keep(&claims(5, 40)).unwrap();
            let mut written = numbers(&std::fs::read(&path).unwrap(), true);
            let twice: Vec<_> = written.drain(5..written.len() - 40).collect();
            assert_eq!(written, ids(45), "cut at {length}");
            assert!(ids(45)[5..].starts_with(&twice), "cut at {length}");
            assert!(length + 8 < second.len() || twice.len() == 40, "cut at {length}");
        }
    }
}

/// The claims of a finished member are no longer in the table, so no line that can still be read may be removed.
#[test]
fn p17_appending_to_a_damaged_format_1_archive_loses_no_readable_line() {
    let folder = Folder::new("format-1-damaged");
    let path = folder.0.join("claims");
    let lines = JsonLines::new(path.clone(), true);
    let first = member(&claims(0, 2));
    let second = member(&claims(2, 20));
    let readable = |bytes: &[u8]| {
        let mut text = Vec::new();
        MultiGzDecoder::new(bytes).read_to_end(&mut text).ok();
        text.truncate(text.iter().rposition(|byte| *byte == b'\n').unwrap());
        text
    };
    let mut refused = 0;
    for place in 0..second.len() {
        for bit in [0x01, 0x10, 0x80] {
            let mut damaged = [first.as_slice(), &second].concat();
            damaged[first.len() + place] ^= bit;
            std::fs::write(&path, &damaged).unwrap();
            let appended = lines.keep(&claims(22, 1));
            let after = std::fs::read(&path).unwrap();
            if appended.is_ok() {
                assert!(readable(&after).starts_with(&readable(&damaged)), "byte {place}");
            } else {
                assert_eq!(after, damaged, "byte {place}");
                refused += 1;
            }
        }
    }
    assert!(refused > 2 * second.len(), "{refused}");
}

/// After a deploy was rolled back, the earlier release appends to a file that it began.
#[test]
fn p17_an_archive_stays_readable_when_old_and_new_releases_append_in_turn() {
    let folder = Folder::new("format-1-mixed");
    let path = folder.0.join("claims");
    let lines = JsonLines::new(path.clone(), true);
    for from in [0, 4] {
        let mut file = File::options().append(true).create(true).open(&path).unwrap();
        file.write_all(&member(&claims(from, 2))).unwrap();
        lines.keep(&claims(from + 2, 2)).unwrap();
    }
    assert_eq!(numbers(&std::fs::read(&path).unwrap(), true), ids(8));
}
