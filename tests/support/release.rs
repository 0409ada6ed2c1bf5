//! Recording what a release promises, for the suites `api` and `released_service`.

use std::process::Command;

use crate::examples::succeeded;

/// The short hash of the commit that `IDEM_RECORD` names, if it is set.
///
/// Panics unless the libraries and the command line are the same as in that commit, because the record would describe
/// other code.
#[must_use]
pub fn to_record() -> Option<String> {
    let commit = std::env::var("IDEM_RECORD").ok()?;
    let hash = git(&["rev-parse", "--short=7", &format!("{commit}^{{commit}}")]);
    let changed = git(&["diff", "--name-only", &hash, "--", ":/src", ":/idem-*"]);
    assert!(changed.is_empty(), "these files differ from {hash}:\n{changed}");
    Some(hash)
}

/// Runs git in the repository, and returns what it has printed.
#[must_use]
pub fn git(arguments: &[&str]) -> String {
    let mut git = Command::new("git");
    let output = git.current_dir(env!("CARGO_MANIFEST_DIR")).args(arguments).output();
    succeeded(&output.expect("git")).trim().to_owned()
}
