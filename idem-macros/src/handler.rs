//! Parses the function under the attribute.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::{Attribute, Expr, FnArg, Ident, ItemFn, Pat, ReturnType, Signature, Stmt, Token, TraitItemFn, Type};

use crate::errors::Errors;
use crate::types::{
    boxed_future, find_impl_trait, future_output, generic_types, is_not_a_result, last_segment, static_lifetime, text,
};

mod async_trait;
mod effects;
pub(crate) mod misplaced;
mod transaction;

pub(crate) use crate::handler::async_trait::AsyncTrait;
pub(crate) use crate::handler::effects::Effect;
pub(crate) use crate::handler::transaction::{Transaction, add_lifetime, by_cfg};
use crate::types::bindings;

/// The function under the attribute, as far as it could be parsed.
pub(crate) struct Handler {
    pub(crate) item: ItemFn,
    /// Whether the signature can be rewritten despite other errors.
    pub(crate) is_sound: bool,
    pub(crate) transaction: Option<Transaction>,
    /// The `#[effect]` parameters, in source order. They were removed from the signature of `item`.
    pub(crate) effects: Vec<Effect>,
    /// Set if `#[async_trait]` had rewritten the method. `item` is then the `async fn` from before that.
    pub(crate) async_trait: Option<AsyncTrait>,
}

/// Parses the item under the attribute. Reports an error and returns `None` if it is not a function with a body. A
/// syntax error in a function's signature gives `None` too, but is left to the compiler to report.
pub(crate) fn parse(item: &TokenStream, errors: &mut Errors) -> Option<ItemFn> {
    if let Some(function) = syn::parse2(item.clone()).ok().or_else(|| with_unparsed_body(item)) {
        return Some(function);
    }
    if let Ok(declaration) = syn::parse2::<TraitItemFn>(item.clone()) {
        errors.at(
            &declaration.sig,
            "a handler needs a body, which the attribute runs in a transaction; put `#[idempotent]` on the implementation, not on this declaration",
        );
        return None;
    }
    if looks_like_function(item) {
        return None;
    }
    errors.at(
        item.clone().into_iter().next().map_or_else(TokenStream::new, ToTokens::into_token_stream),
        "`#[idempotent]` goes on a function or method, whose body it runs in a transaction; write it above `async fn add_credits(tx: &mut PgConnection, event: &OrderPaid) -> Result<(), sqlx::Error> { .. }`",
    );
    None
}

/// Whether the tokens have the outline of a function: `fn`, a name, and a body at the end.
fn looks_like_function(item: &TokenStream) -> bool {
    let tokens: Vec<TokenTree> = item.clone().into_iter().collect();
    let is_name =
        |pair: &[TokenTree]| matches!(pair, [TokenTree::Ident(keyword), TokenTree::Ident(_)] if keyword == "fn");
    let has_body = matches!(tokens.last(), Some(TokenTree::Group(body)) if body.delimiter() == Delimiter::Brace);
    has_body && tokens.windows(2).any(is_name)
}

/// Parses a function whose body has a syntax error, as while someone is typing, and keeps that body as it is. rustc then
/// reports only that error, and the function's callers still compile.
fn with_unparsed_body(item: &TokenStream) -> Option<ItemFn> {
    let mut head: Vec<TokenTree> = item.clone().into_iter().collect();
    let body = match head.pop()? {
        TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => group,
        _ => return None,
    };
    let mut function: ItemFn = syn::parse2(quote!(#(#head)* {})).ok()?;
    function.block.brace_token.span = body.delim_span();
    function.block.stmts = vec![Stmt::Expr(Expr::Verbatim(body.into_token_stream()), None)];
    Some(function)
}

impl Handler {
    /// Checks the function's signature, and takes its effects and its transaction parameter apart from the rest.
    pub(crate) fn new(mut item: ItemFn, errors: &mut Errors) -> Self {
        let async_trait = async_trait::restore(&mut item);

        // Remove and report any further `#[idempotent]` on the function.
        for second in item.attrs.extract_if(.., |attribute| is_idempotent(attribute)) {
            errors.at(
                second,
                "a handler has one `#[idempotent]`, for its one transaction; put all arguments into the first, and give a second key as `business_key`",
            );
        }

        // Take the `#[effect]` parameters out of the signature. Report an `#[effect]` or `#[tx]` that is not on a
        // parameter.
        let effects = effects::take(&mut item.sig, errors);
        misplaced::take(&mut item, errors);

        // Check that this is an `async fn` with a `Result` and one transaction. Only these errors make `is_sound`
        // false, which keeps the signature from being rewritten.
        let errors_before = errors.count();
        check_kind(&item.sig, errors);
        check_outcome(&item, errors);
        let transaction = transaction::find(&mut item.sig, errors);

        Self {
            item,
            is_sound: errors.count() == errors_before,
            transaction,
            effects,
            async_trait,
        }
    }

    /// Whether the body could not be parsed, so that no check can see what it does.
    pub(crate) fn has_unparsed_body(&self) -> bool {
        matches!(self.item.block.stmts.as_slice(), [Stmt::Expr(Expr::Verbatim(_), None)])
    }

    /// Refuses a transaction whose lifetime is `'static`, and goes on as if it were `'_`. The body gets a variable of the
    /// declared type, so that it can still pass that to its helpers without further errors.
    pub(crate) fn refuse_static_transaction(&mut self, errors: &mut Errors) {
        let Some(transaction) = &mut self.transaction else {
            return;
        };
        let declared = transaction.ty.clone();
        let Some(lifetime) = static_lifetime(&mut transaction.ty) else {
            return;
        };
        errors.at(
            &*lifetime,
            "a handler borrows its transaction for one delivery, so that cannot be `'static`; write `'_`, here and in the functions to which the body passes it",
        );
        lifetime.ident = Ident::new("_", lifetime.ident.span());
        let variable = stub(&transaction.pattern, &quote!(&mut #declared));
        self.item.block.stmts.insert(0, variable);
    }

    /// After an error, turns the effects into variables, so that the body still finds them.
    pub(crate) fn stub_effects(&mut self) {
        for Effect { parameter, .. } in self.effects.drain(..) {
            let ty = parameter.ty;
            let ty = find_impl_trait(&ty).map_or_else(|| ty.to_token_stream(), |_| quote!(()));
            self.item.block.stmts.insert(0, stub(&parameter.pat, &ty));
        }
    }

    /// The parameters that are not the transaction.
    pub(crate) fn parameters(&self) -> impl Iterator<Item = &FnArg> {
        let transaction = self.transaction.as_ref().map(|tx| tx.index);
        let inputs = self.item.sig.inputs.iter().enumerate();
        inputs
            .filter(move |(index, _)| Some(*index) != transaction)
            .map(|(_, input)| input)
    }

    /// Returns each name that the [`parameters`](Self::parameters) bind, including `self`, after its `mut` token if it
    /// has one.
    pub(crate) fn names(&self) -> impl Iterator<Item = (Option<Token![mut]>, Ident)> {
        self.parameters().flat_map(|input| match input {
            FnArg::Receiver(receiver) => vec![(receiver.mutability, receiver.self_token.into())],
            FnArg::Typed(input) => {
                let bindings = bindings(&input.pat).into_iter();
                bindings.map(|name| (name.mutability, name.ident.clone())).collect()
            }
        })
    }

    /// Refuses `mut` and `&mut` parameters. `argument` lets the body run again, and the second run would see the first run's
    /// changes.
    pub(crate) fn refuse_mutable(&self, argument: &str, errors: &mut Errors) {
        for (mutability, name) in self.names().filter(|(mutability, _)| mutability.is_some()) {
            let text = format!(
                "with `{argument}` the body may run again, and would find `{name}` as the previous run left it; remove this `mut`, and begin the body with `let mut {name} = {name}.clone();`"
            );
            errors.at(mutability, text);
        }
        for input in self.parameters() {
            let is_mutable = match input {
                FnArg::Receiver(receiver) => text(receiver).contains("mut ") && receiver.mutability.is_none(),
                FnArg::Typed(input) => {
                    matches!(&*input.ty, Type::Reference(reference) if reference.mutability.is_some())
                }
            };
            if is_mutable {
                let fault = format!(
                    "with `{argument}` the body may run again, and what it has changed through this `&mut` would not be rolled back; take a `&`, and return the change as the handler's value"
                );
                errors.at(input, fault);
            }
        }
    }
}

pub(crate) fn is_idempotent(attribute: &Attribute) -> bool {
    let name = attribute.path().segments.last();
    name.is_some_and(|name| name.ident == "idempotent")
}

/// Declares a variable of this type. It is only for a function that has an error, and so never runs.
fn stub(pattern: &Pat, ty: &TokenStream) -> Stmt {
    let declaration = quote!(let #pattern: #ty = ::core::option::Option::None.unwrap(););
    Stmt::Expr(Expr::Verbatim(declaration), None)
}

/// Checks that the handler is an `async fn` that returns a `Result`.
fn check_kind(signature: &Signature, errors: &mut Errors) {
    let name = &signature.ident;
    let is_async = signature.asyncness.is_some();
    // A function that returns a future gets its own advice, because adding `async` would not fix it.
    if let ReturnType::Type(_, ty) = &signature.output {
        let bounds = match &**ty {
            Type::ImplTrait(future) => Some(&future.bounds),
            _ if is_async => None,
            _ => boxed_future(ty).map(|future| &future.bounds),
        };
        if let Some(bounds) = bounds {
            let output = future_output(bounds).map_or_else(|| "Result<(), sqlx::Error>".to_owned(), text);
            let text = format!(
                "a handler is an `async fn`, whose body runs in the transaction; write `async fn {name}(..) -> {output}`"
            );
            return errors.at(ty, text);
        }
    }

    if !is_async {
        let text = format!("a handler is async, because its transaction is awaited; write `async fn {name}(..)`");
        errors.at(signature.fn_token, text);
    }

    match &signature.output {
        ReturnType::Default => errors.at(name, no_result("()")),
        ReturnType::Type(_, ty) if let Some(value) = outcome_value(ty) => errors.at(ty, own_outcome(value)),
        ReturnType::Type(_, ty) if is_not_a_result(ty) => errors.at(ty, no_result(&text(ty))),
        ReturnType::Type(_, ty) => {
            if let Some(hidden) = find_impl_trait(ty) {
                errors.at(
                    hidden,
                    "the attribute has to name the handler's result, but `impl Trait` cannot be named; write the \
                     concrete type or `Box<dyn Trait>`",
                );
            }
        }
    }
}

/// Returns the error message for a handler that returns `value` instead of a `Result`.
fn no_result(value: &str) -> String {
    format!(
        "a handler returns a `Result`: `Ok` commits and lets the message be acknowledged, `Err` rolls back and lets it be redelivered; write `-> Result<{value}, sqlx::Error>`, or your own error type with `From<idem::Error>`"
    )
}

/// Explains a handler that declares a `Result<Outcome<_>, _>`, but ends in `Ok(())`. With any other value, it may be right.
fn check_outcome(item: &ItemFn, errors: &mut Errors) {
    let ReturnType::Type(_, result) = &item.sig.output else {
        return;
    };
    let outcome = last_segment(result).and_then(|segment| generic_types(segment).next());
    if let Some(value) = outcome.and_then(outcome_value)
        && item.block.stmts.last().is_some_and(|last| text(last) == "Ok(())")
    {
        errors.at(outcome, own_outcome(value));
    }
}

/// Returns the `T` of a type that is written as idem's `Outcome<T>`.
fn outcome_value(ty: &Type) -> Option<&Type> {
    let name = text(ty);
    if !name.starts_with("Outcome<") && !name.starts_with("idem::Outcome<") {
        return None;
    }
    generic_types(last_segment(ty)?).next()
}

fn own_outcome(value: &Type) -> String {
    format!(
        "the attribute adds the `Outcome` for the handler's callers, so the handler returns its plain value; write `-> Result<{}, sqlx::Error>`, or your own error type, and end the body with `Ok(value)`",
        text(value)
    )
}
