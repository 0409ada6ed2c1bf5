//! Parses and validates the argument `consumer`, the name under which a handler's claims are stored.

use proc_macro2::{Ident, Span, TokenStream};
use quote::ToTokens;
use syn::{Expr, ExprLit, Lit, LitStr};

use crate::args::reader::Reader;

/// The maximum length of a consumer's name. This crate cannot import `idem_runtime::message::MAX_CONSUMER_BYTES`, so a
/// test checks that the two constants are equal.
const MAX_CONSUMER_BYTES: usize = 255;

/// The value of `consumer`.
pub(crate) enum Consumer {
    Quoted(LitStr),
    /// Anything else. `check/consumer.rs` only lets a constant pass.
    Bare(Expr),
}

/// Prints the name as a constant expression. For a bare one, that is the constant which `render/consumer.rs` declares.
impl ToTokens for Consumer {
    fn to_tokens(&self, tokens: &mut TokenStream) {
        match self {
            Self::Quoted(name) => name.to_tokens(tokens),
            Self::Bare(_) => Ident::new("__CONSUMER", Span::call_site()).to_tokens(tokens),
        }
    }
}

pub(super) fn read(reader: &mut Reader<'_, '_>) -> Option<Consumer> {
    match reader.literal()? {
        Expr::Lit(ExprLit {
            lit: Lit::Str(name), ..
        }) => validated(name, reader).map(Consumer::Quoted),
        other => Some(Consumer::Bare(other)),
    }
}

/// Reports an error and returns `None` if the name is empty, is too long, or has whitespace or control characters.
fn validated(name: LitStr, reader: &mut Reader<'_, '_>) -> Option<LitStr> {
    let text = name.value();
    let fault = if text.is_empty() {
        "the consumer's name is empty, and handlers with the same name share their claims; give this one its own, as in `consumer = \"billing\"`".to_owned()
    } else if text.len() > MAX_CONSUMER_BYTES {
        format!(
            "the consumer's name is {} bytes long, over the limit of {MAX_CONSUMER_BYTES}; every claim stores it, so choose a shorter one, as in `consumer = \"billing\"`",
            text.len()
        )
    } else if let Some(found) = text.chars().find(|c| c.is_whitespace() || c.is_control()) {
        format!(
            "the consumer's name contains {found:?}, which is easily mistyped elsewhere; use no whitespace or control characters: write `consumer = {:?}`",
            text.split(|c: char| c.is_whitespace() || c.is_control())
                .map(|word| word.trim_matches([',', ';', ':', '.']))
                .filter(|word| !word.is_empty())
                .collect::<Vec<_>>()
                .join(".")
        )
    } else {
        return Some(name);
    };
    reader.refuse(name, fault)
}
