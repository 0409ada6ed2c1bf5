//! Finds the parameter that becomes the transaction, and explains why another cannot.

use proc_macro2::TokenStream;
use quote::quote;
use syn::{Attribute, FnArg, GenericArgument, ItemFn, Lifetime, Pat, PatType, PathArguments, Signature, Type};

use crate::errors::Errors;
use crate::types::{
    bindings, is_pool, is_transaction, is_tx, lacks_lifetime, mutable_reference, referent, text, unsupported,
};

/// The handler's transaction parameter, such as `tx: &mut PgConnection`.
pub(crate) struct Transaction {
    /// The parameter's position in the signature, not counting effects.
    pub(crate) index: usize,
    pub(crate) attrs: Vec<Attribute>,
    pub(crate) pattern: Pat,
    /// The type after the `&mut`.
    pub(crate) ty: Type,
}

impl Transaction {
    /// The parameter's name, which expressions over the message must not use.
    pub(crate) fn name(&self) -> Option<String> {
        bindings(&self.pattern).pop().map(|name| name.ident.to_string())
    }
}

/// Finds the transaction parameter, by its type or its `#[tx]`, and removes that attribute. Returns `None` after
/// reporting an error if there is no usable one. If there are several, reports the others and returns the first.
pub(super) fn find(signature: &mut Signature, errors: &mut Errors) -> Option<Transaction> {
    // If no parameter is clearly a transaction, assume that the first `Tx<T>` is idem's `Tx`, and add its elided
    // lifetime: `T` may be a type parameter, or an alias of a database. If another parameter is clearly the
    // transaction, leave a `Tx<Event>` alone, since it may be anything, such as the sender of a channel.
    if !is_among(signature) {
        add_lifetime(signature, |_| true);
    }

    // Collect the parameters that are meant as the transaction. Report those with an unusable type, such as a `&`.
    let mut found = Vec::new();
    let mut is_reported = false;
    for (index, input) in signature.inputs.iter_mut().enumerate() {
        let FnArg::Typed(input) = input else { continue };
        if !take_mark(&mut input.attrs) && !is_transaction(referent(&input.ty)) {
            continue;
        }
        if let Some(fault) = fault(input) {
            errors.at(&input.ty, fault);
            is_reported = true;
        } else {
            found.push((index, input));
        }
    }

    let mut found = found.into_iter();
    let Some((index, first)) = found.next() else {
        // If the transaction only has the wrong type, do not also report it as missing.
        if !is_reported {
            errors.at(&signature.ident, missing(signature));
        }
        return None;
    };

    for (_, other) in found {
        let kept = text(&first.pat);
        errors.at(
            other,
            format!(
                "a handler has one transaction, for the claim and all effects; write through `{kept}` and remove this parameter"
            ),
        );
    }
    Some(Transaction {
        index,
        attrs: first.attrs.clone(),
        pattern: (*first.pat).clone(),
        ty: mutable_reference(&first.ty)?.clone(),
    })
}

/// Turns the first `Tx<Db>` that is `wanted` into `Tx<'_, Db>`.
pub(crate) fn add_lifetime(signature: &mut Signature, wanted: fn(&Type) -> bool) {
    for input in &mut signature.inputs {
        let FnArg::Typed(input) = input else { continue };
        let ty = match &mut *input.ty {
            Type::Reference(reference) => &mut *reference.elem,
            owned => owned,
        };
        if is_tx(ty)
            && lacks_lifetime(ty)
            && wanted(ty)
            && let Type::Path(path) = ty
            && let Some(segment) = path.path.segments.last_mut()
            && let PathArguments::AngleBracketed(arguments) = &mut segment.arguments
        {
            let lifetime = Lifetime::new("'_", segment.ident.span());
            return arguments.args.insert(0, GenericArgument::Lifetime(lifetime));
        }
    }
}

/// Splits a function whose transaction parameter has a `#[cfg]` into two: one with that parameter, and one without.
/// Each gets the matching `#[cfg]` and `attribute`, so the compiler picks one and expands it again. This is needed
/// because an attribute macro sees parameters before `#[cfg]` has removed any.
///
/// Returns `None` if no transaction parameter has a `#[cfg]`.
pub(crate) fn by_cfg(function: &ItemFn, attribute: &TokenStream) -> Option<TokenStream> {
    let mut with = function.clone();
    let (index, condition) = with.sig.inputs.iter_mut().enumerate().find_map(|(index, input)| {
        let FnArg::Typed(input) = input else { return None };
        let find = |name| input.attrs.iter().position(|attribute| attribute.path().is_ident(name));
        let cfg = find("cfg")?;
        if find("tx").is_none() && !is_transaction(referent(&input.ty)) {
            return None;
        }
        Some((index, input.attrs.remove(cfg).meta.require_list().ok()?.tokens.clone()))
    })?;
    let mut without = function.clone();
    let others = function.sig.inputs.iter().enumerate().filter(|(at, _)| *at != index);
    without.sig.inputs = others.map(|(_, input)| input.clone()).collect();
    Some(quote!(#[cfg(#condition)] #attribute #with #[cfg(not(#condition))] #attribute #without))
}

/// Whether any parameter is meant as the transaction.
pub(super) fn is_among(signature: &Signature) -> bool {
    signature.inputs.iter().any(|input| {
        matches!(input, FnArg::Typed(input) if input.attrs.iter().any(is_mark) || is_transaction(referent(&input.ty)))
    })
}

/// Whether the attribute is `#[tx]`, which marks a parameter whose type is an alias as the transaction.
pub(super) fn is_mark(attribute: &Attribute) -> bool {
    attribute.path().is_ident("tx")
}

/// Removes `#[tx]` from the attributes, and returns whether it was there.
fn take_mark(attributes: &mut Vec<Attribute>) -> bool {
    let before = attributes.len();
    attributes.retain(|attribute| !is_mark(attribute));
    attributes.len() < before
}

/// Returns an error message if the type of a transaction parameter is unusable, for example because it is not `&mut`.
fn fault(input: &PatType) -> Option<String> {
    let target = referent(&input.ty);
    if let Some(advice) = unsupported(target) {
        return Some(advice.to_owned());
    }
    if mutable_reference(&input.ty).is_some() {
        return None;
    }
    let parameter = text(&input.pat);
    let name = text(target);
    let parameter = parameter.trim_start_matches("mut ");
    Some(if let Type::Reference(_) = &*input.ty {
        format!(
            "a handler writes through its transaction, and a shared reference cannot; write `{parameter}: &mut {name}`"
        )
    } else if is_transaction(target) {
        format!(
            "the library begins and commits the transaction, so that claim and effect are atomic; the handler only borrows it: write `{parameter}: &mut {name}` and no `commit()`"
        )
    } else {
        format!(
            "the handler borrows its transaction, and `{name}` shows no reference; let the alias name the type behind the `&mut`, and write `#[tx] {parameter}: &mut {name}`"
        )
    })
}

/// Prints a parameter without the lifetimes that `#[async_trait]` has named, which the user cannot write.
fn as_written(input: &PatType, signature: &Signature) -> String {
    let mut written = text(input);
    for number in (0..signature.generics.lifetimes().count()).rev() {
        written = written.replace(&format!("&'life{number} "), "&");
        written = written.replace(&format!("'life{number}"), "'_");
    }
    written
}

/// Returns the error message for a handler without a transaction parameter.
fn missing(signature: &Signature) -> String {
    // No type was recognized as a transaction, but the first `&mut` parameter may be an alias of one. `alias` is that
    // parameter's text, such as `db: &mut Db`.
    let alias = signature.inputs.iter().find_map(|input| match input {
        FnArg::Typed(input) if mutable_reference(&input.ty).is_some() => Some(as_written(input, signature)),
        _ => None,
    });
    let takes_pool = signature
        .inputs
        .iter()
        .any(|input| matches!(input, FnArg::Typed(typed) if is_pool(&typed.ty)));

    match alias {
        Some(alias) if alias.ends_with("&mut Tx") => format!(
            "`Tx` needs its database; write `{alias}<Postgres>` (or `MySql`, `Sqlite`), or if this type is your own alias, mark it: `#[tx] {alias}`"
        ),
        Some(alias) => format!(
            "cannot tell which parameter is the transaction; if the type is an alias, mark it: `#[tx] {alias}`; \
             otherwise add `tx: &mut PgConnection`"
        ),
        None if takes_pool => "a handler writes through a transaction, which a pool would bypass; declare `tx: &mut PgConnection` (or `&mut MySqlConnection`, `&mut SqliteConnection`), for which callers pass `&pool`".to_owned(),
        None if signature.receiver().is_some() => "the method has no transaction to write to, and a write through a pool in `self` would be repeated on redelivery; add a parameter `tx: &mut PgConnection` (or `&mut MySqlConnection`, `&mut SqliteConnection`), and run the queries on `&mut *tx`; with `pool = \"self.pool\"` in `#[idempotent(..)]`, callers do not pass it".to_owned(),
        None => "the handler has no transaction to write to; add a parameter `tx: &mut PgConnection` (or `&mut MySqlConnection`, `&mut SqliteConnection`, `&mut sqlx::Transaction<'_, DB>`, `&mut idem::Tx<'_, DB>`)".to_owned(),
    }
}
