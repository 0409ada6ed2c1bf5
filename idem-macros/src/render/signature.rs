//! Prints the signature that callers see.

use proc_macro2::{Ident, Span, TokenStream};
use quote::quote_spanned;
use syn::spanned::Spanned;
use syn::visit_mut::{self, VisitMut};
use syn::{FnArg, Pat, PatIdent, ReturnType, Signature, Type, parse_quote, parse_quote_spanned};

use crate::args::Args;
use crate::check::batch::Batch;
use crate::handler::{Handler, Transaction};
use crate::render::lifetimes;
use crate::render::runtime_path::RuntimePath;
use crate::types;

/// Returns the name of the parameter that replaces the transaction. It keeps the user's name if there is one, because
/// `#[instrument(skip(..))]` and the docs refer to it.
pub(super) fn source_name(transaction: &Transaction) -> Ident {
    match &transaction.pattern {
        Pat::Ident(pattern) => pattern.ident.clone(),
        _ => Ident::new("source", Span::mixed_site()),
    }
}

/// Rewrites the signature for callers. The transaction parameter becomes an `impl Source`, or is removed under `pool`,
/// and the value is wrapped in an `Outcome`. Under `#[async_trait]`, that parameter keeps its type, which is a source too.
pub(super) fn outer(
    mut outer: Signature,
    handler: &Handler,
    transaction: &Transaction,
    args: &Args,
    batch: Option<&Batch>,
    runtime: &RuntimePath,
) -> Signature {
    // With `pool`, the handler finds its own pool, so callers pass nothing for the transaction.
    if args.has("pool") {
        let inputs = std::mem::take(&mut outer.inputs).into_iter().enumerate();
        let others = inputs.filter(|(index, _)| *index != transaction.index);
        outer.inputs = others.map(|(_, input)| input).collect();
    } else if handler.async_trait.is_some() {
        // The trait declares this parameter and its lifetimes, and a generic one would rule out `dyn Trait`.
        outer.generics = handler.item.sig.generics.clone();
        if let FnArg::Typed(input) = &mut outer.inputs[transaction.index] {
            let name = source_name(transaction);
            *input.pat = parse_quote!(#name);
        }
    } else {
        let span = transaction.ty.span();
        let name = source_name(transaction);
        let private = runtime.at(span);
        let database = database(&transaction.ty, span, runtime);

        // Choose the trait for the caller's argument. `attempts` also needs the received message, for a dead letter.
        // Effects need a source that can record their calls outside the transaction.
        let source = if args.has("attempts") {
            quote_spanned!(span=> ReceivedSource)
        } else if handler.effects.is_empty() {
            quote_spanned!(span=> Source)
        } else {
            quote_spanned!(span=> effects::EffectSource)
        };
        outer.inputs[transaction.index] =
            parse_quote_spanned!(span=> #name: impl #private::#source<'_, Database = #database>);
    }

    if let Some(batch) = batch {
        // Remove `mut` from the parameter that holds the batch, where it would be unused. The body gets the messages
        // that are not duplicates in a second binding, which has the `mut`.
        let inputs = outer.inputs.iter_mut();
        inputs.for_each(|input| MutRemover(&batch.messages.ident).visit_fn_arg_mut(input));
    }

    // Turn `Result<T, E>` into `Result<Outcome<T>, E>`, unless `keep_type` asks for the declared type.
    if let ReturnType::Type(_, result) = &mut outer.output
        && !args.has("keep_type")
    {
        let span = result.span();
        let private = runtime.at(result.span());
        let name = if args.has("each") { "BatchOutcome" } else { "Outcome" };
        if let Some(value) = types::value_of_result(result) {
            let name = Ident::new(name, span);
            *value = Type::Verbatim(quote_spanned!(span=> #private::#name<#value>));
        } else {
            // The return type is an alias that hides its `T`, so let `OutcomeOf` or `BatchOutcomeOf` compute the type.
            let name = Ident::new(&format!("{name}Of"), span);
            **result = Type::Verbatim(quote_spanned!(span=> #private::#name<#result>));
        }
    }
    outer
}

/// Generates the database of a transaction's type, with errors shown at `span`. If the type names its database, this
/// generates that name, so that a missing feature causes one error that names the feature. For an alias, it generates a
/// type that resolves to the database.
pub(super) fn database(ty: &Type, span: Span, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.at(span);
    if let Some(name) = types::database(ty) {
        let name = Ident::new(name, span);
        return quote_spanned!(span=> #private::#name);
    }
    let ty = lifetimes::replaced(ty, "'static");
    quote_spanned!(span=> #private::DatabaseOf<#ty>)
}

/// Removes the `mut` from one name.
struct MutRemover<'a>(&'a Ident);

impl VisitMut for MutRemover<'_> {
    fn visit_pat_ident_mut(&mut self, pattern: &mut PatIdent) {
        if pattern.ident == *self.0 {
            pattern.mutability = None;
        }
        visit_mut::visit_pat_ident_mut(self, pattern);
    }
}
