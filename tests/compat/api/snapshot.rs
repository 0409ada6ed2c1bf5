//! The last release's snapshot.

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

/// The commit of the last release.
pub(crate) fn last_release() -> String {
    let entries = fs::read_dir(directory()).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut releases: Vec<String> = names.collect();
    assert_eq!(releases.len(), 1, "keep only the last of {releases:?}");
    releases.remove(0)
}

/// Asserts that today's code keeps each promise in this file of the snapshot. If `IDEM_RECORD` names a release, it writes
/// that release's file instead.
#[track_caller]
pub(crate) fn assert_kept(file: &str, today: &Promises) {
    if let Some(commit) = to_record() {
        let release = directory().join(commit);
        let lines: Vec<&str> = today.iter().map(String::as_str).collect();
        fs::create_dir_all(&release).unwrap();
        fs::write(release.join(file), lines.join("\n") + "\n").unwrap();
        return;
    }
    let snapshot = fs::read_to_string(directory().join(last_release()).join(file)).unwrap();
    let lacking: Vec<&str> = snapshot.lines().filter(|line| !today.contains(*line)).collect();
    assert!(lacking.is_empty(), "today's code lacks:\n{}", lacking.join("\n"));
}

/// Once a release is recorded, the workspace has to go on to the next version.
#[test]
fn p17_the_version_is_higher_than_the_last_releases() {
    let manifest = git(&["show", &format!("{}:Cargo.toml", last_release())]);
    let released = manifest.lines().find_map(|line| line.strip_prefix("version = "));
    assert!(
        numbers(released.unwrap().trim_matches('"')) < numbers(env!("CARGO_PKG_VERSION")),
        "raise the version, as RELEASING.md says"
    );
}

#[test]
fn a_new_minor_version_comes_after_every_patch_of_the_one_before() {
    assert!(["0.1.9", "0.1.10", "0.2.0"].map(numbers).is_sorted());
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map(|number| number.parse().unwrap()).collect()
}
