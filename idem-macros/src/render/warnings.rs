//! Prints the code that makes rustc show a warning.

use proc_macro2::{Ident, TokenStream};
use quote::quote;

use crate::check::warnings::Warning;

/// Generates a deprecated function with the warning's text, and names it at the warning's span. A macro has no other
/// way to warn.
pub(super) fn deprecated_use(warning: &Warning) -> TokenStream {
    let text = &warning.text;
    let name = Ident::new(warning.name, warning.span);
    quote! {{
        #[deprecated(note = #text)]
        const fn #name() {}
        #name();
    }}
}
