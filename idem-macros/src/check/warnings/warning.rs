//! What the checks of this folder report.

use proc_macro2::Span;

/// A warning, which rustc shows as the use of a deprecated function.
pub(crate) struct Warning {
    /// The name of that function.
    pub(crate) name: &'static str,
    pub(crate) span: Span,
    pub(crate) text: String,
}
