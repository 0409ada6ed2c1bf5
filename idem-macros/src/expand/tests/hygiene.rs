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
        text.contains("let __transaction: &mut Transaction<'_, Postgres>"),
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
    assert!(text.contains("let _ = __transaction;"), "{text}");
}

#[test]
fn the_names_of_the_expansions_variables_begin_with_two_underscores() {
    struct Variables(Vec<String>);

    impl syn::visit::Visit<'_> for Variables {
        fn visit_pat_ident(&mut self, pattern: &syn::PatIdent) {
            self.0.push(pattern.ident.to_string());
        }
    }

    for arguments in [
        "",
        "retries = 3, replay, timeout = \"1s\"",
        "attempts = 3",
        "pool = POOL",
    ] {
        let expanded = expand(&format!(
            "#[idempotent(key = event.id, consumer = \"billing\", {arguments})]
            async fn add(tx: &mut PgConnection, event: &Event) -> Result<(), Error> {{ Ok(()) }}"
        ));
        assert!(!expanded.to_string().contains("compile_error"), "{expanded}");
        let mut variables = Variables(Vec::new());
        syn::visit::visit_file(&mut variables, &syn::parse2(expanded).unwrap());
        variables
            .0
            .retain(|name| !name.starts_with("__") && name != "tx" && name != "event");
        assert_eq!(variables.0, [""; 0], "{arguments}");
    }
}

#[test]
fn a_half_typed_signature_keeps_its_syntax_error_gets_no_other_and_can_never_build() {
    for more in [quote::quote!(more:), quote::quote!(more), quote::quote!(, ,)] {
        let signature = quote::quote!(async fn add(tx: &mut PgConnection, event: &Event, #more) -> Result<(), Error>);
        let item = quote::quote!(#signature { Ok(()) });
        let expanded = idempotent(quote::quote!(key = event.id, consumer = "billing"), &item).to_string();
        assert!(expanded.starts_with(&signature.to_string()), "{expanded}");
        assert!(!expanded.contains("compile_error"), "{expanded}");
        assert!(expanded.contains("const { :: core :: panic !"), "{expanded}");
    }
}
