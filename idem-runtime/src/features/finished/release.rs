//! Names the release that a process runs, so that a rerun can tell a bad release's calls from a good one's.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use std::sync::LazyLock;

use sha2::{Digest as _, Sha256};

use crate::features::inbox::row::shown;

/// How much of a program's file is read. Two builds of a larger one differ in their size, or in the offsets and the build id
/// at their start.
const MOST_BYTES: u64 = 64 << 20;

static BUILD: LazyLock<Option<String>> = LazyLock::new(|| hash_of_file(&std::env::current_exe().ok()?).ok());

/// Returns the service's version and a hash of the program's file, as in `1.4.0+3fa9c2d1`. The first call reads that file.
#[must_use]
pub fn release_name(version: Option<&str>) -> String {
    let build = BUILD.as_deref().unwrap_or("unreadable");
    match version {
        Some(version) => format!("{}+{build}", shown(version, 200)),
        None => build.to_owned(),
    }
}

fn hash_of_file(path: &Path) -> io::Result<String> {
    let file = File::open(path)?;
    let mut hash = Sha256::new().chain_update(file.metadata()?.len().to_le_bytes());
    let mut start = file.take(MOST_BYTES);
    let mut buffer = vec![0; 1 << 16];
    loop {
        match start.read(&mut buffer)? {
            0 => return Ok(hex::encode(&hash.finalize()[..4])),
            length => hash.update(&buffer[..length]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_builds_of_one_size_have_different_hashes() -> io::Result<()> {
        let path = std::env::temp_dir().join(format!("idem-build-{}", uuid::Uuid::now_v7()));
        let mut hashes = Vec::new();
        for code in ["bill 1000", "bill 0010", "bill 1000"] {
            std::fs::write(&path, code)?;
            hashes.push(hash_of_file(&path)?);
        }
        assert_ne!(hashes[0], hashes[1]);
        assert_eq!(hashes[0], hashes[2]);
        std::fs::remove_file(path)
    }
}
