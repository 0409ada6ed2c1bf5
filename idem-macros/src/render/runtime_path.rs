//! Prints the path by which the expansion reaches the runtime.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote_spanned;
use syn::Path;

/// The path of the module `idem::__private`, through which the expansion names everything that it uses.
pub(crate) struct RuntimePath {
    /// The library's path, if the user gives one.
    root: Option<Path>,
}

impl RuntimePath {
    pub(crate) fn new(root: Option<Path>) -> Self {
        Self { root }
    }

    /// Generates the path for a call whose errors rustc should show at `span`. The path's tokens get that span too,
    /// because rustc underlines a whole path.
    ///
    /// The value of `crate` keeps its own span, so a wrong value is reported where the user wrote it. It is reported at
    /// most twice, because rustc resolves macros before other names.
    pub(crate) fn at(&self, span: Span) -> TokenStream {
        let Some(root) = &self.root else {
            return quote_spanned!(span=> ::idem::__private);
        };
        // Give one segment the macro's hygiene, which keeps rustc from suggesting a shorter path.
        let private = Ident::new("__private", Span::call_site().located_at(span));
        quote_spanned!(span=> #root::#private)
    }

    /// The path for calls that cannot cause an error.
    pub(crate) fn path(&self) -> TokenStream {
        self.at(Span::call_site())
    }
}

/// Creates the name of a variable of the expansion. It is hygienic, so it cannot collide with the user's names.
pub(super) fn own(name: &str) -> Ident {
    Ident::new(name, Span::mixed_site())
}

/// Like [`own`], for a variable whose errors rustc should show at `span`.
pub(super) fn own_at(name: &str, span: Span) -> Ident {
    Ident::new(name, Span::mixed_site().located_at(span))
}
