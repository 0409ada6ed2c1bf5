//! Removes the transaction parameter's lifetimes. The library lends the transaction, so callers cannot choose them.

use proc_macro2::{TokenStream, TokenTree};
use quote::{ToTokens, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{GenericArgument, GenericParam, Ident, Item, ItemFn, Lifetime, Type, TypeReference, WherePredicate};

/// Returns the function without the lifetimes that only its parameter at `index` uses.
pub(super) fn remove_for_parameter(function: &ItemFn, index: usize) -> ItemFn {
    let mut function = function.clone();
    let ItemFn { sig, block, .. } = &mut function;

    // Find the lifetimes that the parameter names, and that no other parameter and no return type does.
    let mut others: Vec<_> = sig.inputs.iter().collect();
    let transaction = others.remove(index);
    let output = &sig.output;
    let shared = named(quote!(#(#others)* #output));
    let mut exclusive = named(transaction.to_token_stream());
    exclusive.retain(|name| name != "static" && !shared.contains(name));

    // Drop the `'a: 'async_trait` that `#[async_trait]` adds for each of them.
    if let Some(clause) = &mut sig.generics.where_clause {
        let is_added = |predicate: &WherePredicate| {
            let names = named(predicate.to_token_stream());
            matches!(&names[..], [name, bound] if exclusive.contains(name) && bound == "async_trait")
        };
        let predicates = std::mem::take(&mut clause.predicates).into_iter();
        clause.predicates = predicates.filter(|predicate| !is_added(predicate)).collect();
    }

    // Elide them in the body, so that rustc infers them there.
    Infer(&exclusive).visit_block_mut(block);
    // Repeat once for each lifetime, because removing `'a: 'b` may leave `'b` unused.
    for _ in &exclusive {
        let generics = &sig.generics;
        let bounds = &sig.generics.where_clause;
        let used = named(quote!(#generics #bounds #block));
        // A lifetime that is mentioned only once has nothing left but its declaration.
        let is_unused =
            |name: &Ident| exclusive.contains(name) && used.iter().filter(|used| *used == name).count() == 1;
        let params = std::mem::take(&mut sig.generics.params).into_iter();
        let kept = params
            .filter(|param| !matches!(param, GenericParam::Lifetime(declared) if is_unused(&declared.lifetime.ident)));
        sig.generics.params = kept.collect();
    }
    function
}

/// Returns the type with each lifetime except `'static` replaced with `by`.
pub(super) fn replaced(ty: &Type, by: &'static str) -> Type {
    let mut ty = ty.clone();
    Replace(by).visit_type_mut(&mut ty);
    ty
}

/// Lists each mention of a lifetime in the tokens, including those inside macro calls.
fn named(tokens: TokenStream) -> Vec<Ident> {
    let mut names = Vec::new();
    let mut follows_quote = false;
    for token in tokens {
        match &token {
            TokenTree::Group(group) => names.extend(named(group.stream())),
            TokenTree::Ident(name) if follows_quote => names.push(name.clone()),
            _ => {}
        }
        follows_quote = matches!(token, TokenTree::Punct(mark) if mark.as_char() == '\'');
    }
    names
}

struct Replace(&'static str);

impl VisitMut for Replace {
    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident != "static" {
            *lifetime = Lifetime::new(self.0, lifetime.span());
        }
    }
}

/// A visitor that elides these lifetimes in a body, so that rustc infers them. It skips labels and nested items, which
/// may have the same names.
struct Infer<'a>(&'a [Ident]);

impl VisitMut for Infer<'_> {
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        reference.lifetime.take_if(|lifetime| self.0.contains(&lifetime.ident));
        visit_mut::visit_type_reference_mut(self, reference);
    }

    fn visit_generic_argument_mut(&mut self, argument: &mut GenericArgument) {
        match argument {
            GenericArgument::Lifetime(lifetime) if self.0.contains(&lifetime.ident) => {
                Replace("'_").visit_lifetime_mut(lifetime);
            }
            _ => visit_mut::visit_generic_argument_mut(self, argument),
        }
    }

    fn visit_item_mut(&mut self, _: &mut Item) {}
}
