//! The snapshots of the releases.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use idem_tests::examples::succeeded;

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

/// With `IDEM_RECORD`, writes the snapshot of the commit that is checked out. An existing snapshot is never replaced.
pub(crate) fn record(file: &str, promises: impl FnOnce() -> Promises) {
    if std::env::var_os("IDEM_RECORD").is_none() {
        return;
    }
    let mut git = Command::new("git");
    let head = git.current_dir(root()).args(["rev-parse", "--short=7", "HEAD"]);
    let release = directory().join(succeeded(&head.output().unwrap()).trim());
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
