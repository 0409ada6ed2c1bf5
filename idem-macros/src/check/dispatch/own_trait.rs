//! Finds the trait in which a handler is a provided method. An attribute only gets the tokens of its own function, so this
//! reads the file around it. If that fails, as it may in an editor, nothing is found.

use std::fs;

use syn::visit::{self, Visit};
use syn::{Attribute, Ident, ItemTrait, TraitItem, TraitItemFn};

use crate::args::{self, Args, Consumer};
use crate::errors::Errors;
use crate::handler::{Handler, is_idempotent};
use crate::types::{HANDLER_SUFFIXES, is_handler_trait, text};

/// Whether the handler belongs to a trait such as `EventHandler`, whose implementations each write this `method`.
pub(super) fn requires(method: &Ident, args: &Args, handler: &Handler) -> bool {
    let name = &handler.item.sig.ident;
    let Some(file) = file_with_such_a_trait(name) else {
        return false;
    };
    let mut traits = Traits(Vec::new());
    traits.visit_file(&file);

    let is_required = |function: &TraitItemFn| function.sig.ident == *method && function.default.is_none();
    let is_handler = |function: &TraitItemFn| {
        function.sig.ident == *name && function.attrs.iter().any(|attribute| has_consumer_of(attribute, args))
    };
    traits
        .0
        .into_iter()
        .any(|found| methods(found).any(is_required) && methods(found).any(is_handler))
}

/// Parses the file in which this name stands, unless its text shows that it declares no trait of handlers.
fn file_with_such_a_trait(name: &Ident) -> Option<syn::File> {
    if !proc_macro::is_available() {
        return None;
    }
    let source = fs::read_to_string(name.span().unwrap().local_file()?).ok()?;
    let may_declare =
        |line: &str| line.contains("trait ") && HANDLER_SUFFIXES.iter().any(|suffix| line.contains(suffix));
    if !source.lines().any(may_declare) {
        return None;
    }
    syn::parse_file(&source).ok()
}

fn methods(item: &ItemTrait) -> impl Iterator<Item = &TraitItemFn> {
    item.items.iter().filter_map(|item| match item {
        TraitItem::Fn(method) => Some(method),
        _ => None,
    })
}

/// Whether this is an `#[idempotent]` with the same consumer. That tells a provided method from one that overrides it.
fn has_consumer_of(attribute: &Attribute, args: &Args) -> bool {
    let Ok(list) = attribute.meta.require_list() else {
        return false;
    };
    is_idempotent(attribute) && consumer(&args::parse(list.tokens.clone(), &mut Errors::default())) == consumer(args)
}

fn consumer(args: &Args) -> Option<String> {
    Some(match args.consumer.as_ref()? {
        Consumer::Quoted(name) => text(name),
        Consumer::Bare(constant) => text(constant),
    })
}

/// A visitor that collects the traits that are named like handlers.
struct Traits<'a>(Vec<&'a ItemTrait>);

impl<'a> Visit<'a> for Traits<'a> {
    fn visit_item_trait(&mut self, item: &'a ItemTrait) {
        if is_handler_trait(&item.ident) {
            self.0.push(item);
        }
        visit::visit_item_trait(self, item);
    }
}
