//! Parses the argument `each`, such as `event in events`, with which a handler takes a batch of messages.

use syn::parse::ParseStream;
use syn::{Expr, Ident, Pat, Token};

use crate::args::reader::Reader;

/// The value of `each`, such as `event in events`.
pub(crate) struct Each {
    /// The pattern for one message.
    pub(crate) pattern: Pat,
    /// The parameter that holds all messages.
    pub(crate) messages: Ident,
}

pub(super) fn read(reader: &mut Reader<'_, '_>) -> Option<Each> {
    reader.value("of the form `message in parameter`", parse)
}

fn parse(input: ParseStream<'_>) -> syn::Result<Each> {
    let pattern = Pat::parse_single(input)?;
    input.parse::<Token![in]>()?;
    let messages: Expr = input.parse()?;
    match &messages {
        Expr::Path(path) if path.path.get_ident().is_some_and(|name| name != "self") => Ok(Each {
            pattern,
            messages: path.path.require_ident()?.clone(),
        }),
        _ => Err(syn::Error::new_spanned(
            messages,
            "`in` is followed by the name of the parameter that holds the messages",
        )),
    }
}
