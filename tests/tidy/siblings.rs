//! What `idem-macros` and `idem-runtime` have to agree on. Neither can test that in its own package, which lacks the other's files.

#[test]
fn the_macro_and_the_runtime_allow_the_same_length_for_a_consumer_name() {
    let limit = |code: &'static str| code.split("const MAX_CONSUMER_BYTES").nth(1).unwrap().lines().next();
    assert_eq!(
        limit(include_str!("../../idem-macros/src/args/consumer.rs")),
        limit(include_str!("../../idem-runtime/src/message/consumer.rs"))
    );
}

#[test]
fn the_runtime_takes_the_same_steps_as_the_expansion() {
    let test = include_str!("../../idem-macros/src/expand/tests.rs");
    let steps = test.split("let steps = \"").nth(1).unwrap().split('"').next().unwrap();
    let code = include_str!("../../idem-runtime/src/expansion/sequence.rs");
    let places = steps.split(' ').map(|step| code.rfind(&format!(".{step}(")).unwrap());
    assert!(places.is_sorted(), "{steps}");
}
