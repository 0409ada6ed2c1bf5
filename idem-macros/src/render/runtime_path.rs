//! Prints the path by which the expansion reaches the runtime.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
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

    /// Generates the path of a function that takes one of the user's expressions, whose errors rustc should show at that
    /// expression's `span`.
    ///
    /// An editor shows every name that has this span when the user hovers over the expression, so only the punctuation
    /// gets it. rustc underlines a path from its first token to its last, which is why the path ends in an empty `::<>`.
    pub(super) fn function_at(&self, function: &str, span: Span) -> TokenStream {
        let function = Ident::new(function, Span::call_site());
        let library = quote!(idem);
        let root = self
            .root
            .as_ref()
            .map_or_else(|| quote_spanned!(span=> ::#library), ToTokens::to_token_stream);
        let private = quote!(__private);
        quote_spanned!(span=> #root::#private::#function::<>)
    }

    /// The path for calls that cannot cause an error.
    pub(crate) fn path(&self) -> TokenStream {
        self.at(Span::call_site())
    }
}

/// Creates the name of a variable of the expansion. It is hygienic, so it cannot collide with the user's names. Editors
/// offer it in completions all the same, so it begins with two underscores.
pub(super) fn own(name: &str) -> Ident {
    Ident::new(&format!("__{name}"), Span::mixed_site())
}

/// Like [`own`], for a variable whose errors rustc should show at `span`.
pub(super) fn own_at(name: &str, span: Span) -> Ident {
    let mut variable = own(name);
    variable.set_span(variable.span().located_at(span));
    variable
}
