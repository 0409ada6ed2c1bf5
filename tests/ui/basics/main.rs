//! The most common mistakes with the attribute. Each file in `cases` must be refused with exactly the text beside it.
//!
//! A plain `cargo test` runs these on any supported Rust, so their text has to be all idem's own. A case with an error
//! code, a note or a hint from rustc belongs in the suite `ui`.

#[test]
fn common_mistakes_fail_to_compile_with_the_expected_errors() {
    trybuild::TestCases::new().compile_fail("cases/*.rs");
}

/// The suite `ui` cannot have these, because its other cases turn the features on.
#[cfg(feature = "pinned-rust")]
#[test]
fn a_type_whose_feature_is_off_gets_that_feature_as_its_first_remedy() {
    trybuild::TestCases::new().compile_fail("without_features/*.rs");
}
