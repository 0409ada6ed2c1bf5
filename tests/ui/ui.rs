//! Compile-time messages are a feature: each file in `args`, `body`, `effects`, `service`, `signature`, `types` and `warnings` must be
//! refused with exactly the text beside it. To accept changed messages after reading them:
//! `TRYBUILD=overwrite cargo test -p idem-ui-tests`. The package in `basics` has ten more cases.

use std::{fs, io};

#[test]
fn invalid_programs_fail_to_compile_with_the_expected_errors() {
    let cases = trybuild::TestCases::new();
    for group in ["args", "body", "effects", "service", "signature", "types", "warnings"] {
        cases.compile_fail(format!("{group}/*.rs"));
    }
}

#[test]
fn every_case_that_must_compile_is_listed() -> io::Result<()> {
    for entry in fs::read_dir("pass")? {
        let quoted = format!("\"{}\"", entry?.file_name().display());
        assert!(include_str!("pass.rs").contains(&quoted), "add {quoted} to pass.rs");
    }
    Ok(())
}
