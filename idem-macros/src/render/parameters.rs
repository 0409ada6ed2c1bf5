//! Prints the code that hands the parameters to the body's async block, as `check/captures.rs` has decided.

use proc_macro2::{Span, TokenStream};
use quote::quote;
use syn::{Attribute, FnArg, Meta, ReceiverKind, Signature, Token, parse_quote};

use crate::check::captures::Capture;
use crate::check::variables::{Kind, Variable};

/// Generates the statements, which never run, that make the block capture these variables and fields.
pub(super) fn captures(capture: &Capture) -> TokenStream {
    let mut statements = TokenStream::new();
    for Variable { name, kind, attrs, .. } in &capture.variables {
        let conditions = attrs.iter().filter(|attribute| attribute.path().is_ident("cfg"));
        if name == "self" && *kind == Kind::MutableReference {
            statements.extend(quote!(let _ = &mut *#name;));
        } else {
            statements.extend(quote!(#(#conditions)* let _ = &mut #name;));
        }
    }
    let fields = &capture.fields;
    if !fields.is_empty() {
        statements.extend(quote!(let _ = move || { #(let _ = &raw const #fields;)* };));
    }
    statements
}

/// Generates the statements that bind variables again with `mut`, so that the block can borrow them that way.
pub(super) fn rebindings(variables: impl IntoIterator<Item = Variable>) -> TokenStream {
    let mut statements = TokenStream::new();
    for variable in variables {
        let name = &variable.name;
        if !variable.is_mutable && name != "self" {
            let attrs = attributes_for_binding(&variable.attrs);
            statements.extend(quote!(#attrs let mut #name = #name;));
        }
    }
    statements
}

/// Turns `self` into `mut self`, since it cannot be bound again. Callers see no difference.
pub(super) fn make_self_mutable(signature: &mut Signature) {
    if let Some(FnArg::Receiver(receiver)) = signature.inputs.first_mut()
        && !matches!(receiver.kind, ReceiverKind::Reference(..))
    {
        // The macro's span keeps rustc from calling this `mut` needless.
        receiver.mutability.get_or_insert(Token![mut](Span::call_site()));
    }
}

/// Repeats a parameter's conditions and lint levels for a `let` of the same variable. Other attributes may belong to
/// another macro, and are left out.
pub(super) fn attributes_for_binding(attrs: &[Attribute]) -> TokenStream {
    let mut repeated = TokenStream::new();
    for attribute in attrs {
        let mut attribute = attribute.clone();
        // The lint may fire on only one of the two bindings, so do not expect it on both.
        if let Meta::List(list) = &mut attribute.meta
            && list.path.is_ident("expect")
        {
            list.path = parse_quote!(allow);
        }
        if ["allow", "cfg"].iter().any(|name| attribute.path().is_ident(name)) {
            repeated.extend(quote!(#attribute));
        }
    }
    repeated
}
