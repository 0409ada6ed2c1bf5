//! The user's names do not collide with the macro's own. `tests/features/expansion/shadowed.rs` tests that in rustc; these tests
//! look at the generated code.

use super::*;

#[test]
fn the_expansion_keeps_the_handlers_attributes_and_visibility() {
    let expanded = expand(
        "#[idempotent(key = event.id, consumer = \"billing\")]
        /// Adds.
        #[inline]
        pub(crate) async unsafe fn add(tx: &mut PgConnection, event: &Event) -> Result<(), Error> {
            #![allow(unused)]
            Ok(())
        }",
    );
    let text = pretty(&expanded);
    for kept in [
        "/// Adds.",
        "#[inline]",
        "#[allow(unused)]",
        "pub(crate) async unsafe fn add(",
    ] {
        assert!(text.contains(kept), "{text}");
    }
}

#[test]
fn a_lifetime_that_only_the_transaction_uses_is_removed() {
    let expanded = expand(
        "#[idempotent(key = event.id, consumer = \"billing\")]
        async fn add<'t, 'e, T>(tx: &'t mut Transaction<'t, Postgres>, event: &'e T) -> Result<&'e T, Error> {
            Ok(event)
        }",
    );
    let text = pretty(&expanded);
    assert!(text.contains("fn add<'e, T>("), "{text}");
    assert!(
        text.contains("let transaction: &mut Transaction<'_, Postgres>"),
        "{text}"
    );
}

#[test]
fn items_at_the_start_of_the_body_stay_before_the_generated_statements() {
    let expanded = expand(
        "#[idempotent(key = event.id, consumer = \"billing\")]
        async fn add(tx: &mut PgConnection, event: &Event) -> Result<(), Error> {
            use std::fmt::Write;
            const STEP: u8 = 1;
            Ok(())
        }",
    );
    let text = pretty(&expanded);
    let item = text.find("const STEP").unwrap();
    let hint = text.rfind("if false").unwrap();
    assert!(item < hint, "{text}");
}

#[test]
fn an_unnamed_transaction_parameter_is_named_source() {
    let expanded = expand(
        "#[idempotent(key = event.id, consumer = \"billing\")]
        async fn add(_: &mut MySqlConnection, event: &Event) -> Result<(), Error> {
            Ok(())
        }",
    );
    let text = pretty(&expanded);
    assert!(
        text.contains("source: impl ::idem::__private::Source<'_, Database = ::idem::__private::MySql>"),
        "{text}"
    );
    assert!(text.contains("let _ = transaction;"), "{text}");
}
