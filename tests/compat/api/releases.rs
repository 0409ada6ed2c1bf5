//! The snapshots of the releases.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use idem_tests::release::{git, to_record};

/// Facts that programs may rely on, one in each line.
pub(crate) type Promises = BTreeSet<String>;

pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn directory() -> PathBuf {
    root().join("tests/compat/api/releases")
}

/// The commits of the releases.
pub(crate) fn releases() -> Vec<String> {
    let entries = fs::read_dir(directory()).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let releases: Vec<String> = names.collect();
    assert!(releases.len() >= 2, "{releases:?}");
    releases
}

/// Writes a snapshot of the release that `IDEM_RECORD` names, if any. An existing snapshot is never replaced.
pub(crate) fn record(file: &str, promises: impl FnOnce() -> Promises) {
    let Some(commit) = to_record() else {
        return;
    };
    let release = directory().join(commit);
    let file = release.join(file);
    assert!(!file.exists(), "{} is already recorded", file.display());
    let lines: Vec<String> = promises().into_iter().collect();
    fs::create_dir_all(release).unwrap();
    fs::write(file, lines.join("\n") + "\n").unwrap();
}

/// Asserts that today's code keeps each promise in the releases' snapshots of this name.
#[track_caller]
pub(crate) fn assert_kept(file: &str, today: &Promises) {
    record(file, || today.clone());
    let mut broken = Vec::new();
    for release in releases() {
        let path = directory().join(&release).join(file);
        let snapshot = fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let lacking = snapshot.lines().filter(|line| !today.contains(*line));
        broken.extend(lacking.map(|line| format!("{release} has, and today lacks: {line}")));
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

/// Once a release is recorded, the workspace has to go on to the next version.
#[test]
fn p17_each_release_raises_the_version() {
    let mut versions = Vec::new();
    for release in releases() {
        let manifest = git(&["show", &format!("{release}:Cargo.toml")]);
        let version = manifest.lines().find_map(|line| line.strip_prefix("version = "));
        versions.push(numbers(version.unwrap().trim_matches('"')));
    }
    // The first four releases all have the version 0.1.0.
    versions.sort_unstable();
    versions.drain(..3);
    versions.push(numbers(env!("CARGO_PKG_VERSION")));
    assert!(
        versions.is_sorted_by(|earlier, later| earlier < later),
        "raise the version, as RELEASING.md says: {versions:?}"
    );
}

#[test]
fn a_new_minor_version_comes_after_every_patch_of_the_one_before() {
    assert!(["0.1.9", "0.1.10", "0.2.0"].map(numbers).is_sorted());
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map(|number| number.parse().unwrap()).collect()
}
