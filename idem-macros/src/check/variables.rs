//! Lists the variables that a handler's parameters bind, and that its body may use.

use proc_macro2::TokenStream;
use syn::visit::Visit;
use syn::{
    Attribute, Block, Expr, ExprClosure, ExprPath, FnArg, Ident, Pat, PatType, Receiver, ReceiverKind, Stmt, Type,
};

use crate::check::mentions::is_mentioned;
use crate::types::{Bindings, bare, bindings, is_guard, last_segment, text};

/// Types that are `Sync` and have no destructor of the user's, if the same holds for their type arguments.
const PLAIN_DATA: [&str; 19] = [
    "bool", "char", "f32", "f64", "i8", "i16", "i32", "i64", "i128", "isize", "u8", "u16", "u32", "u64", "u128",
    "usize", "String", "Vec", "Option",
];

/// A variable that a parameter binds.
pub(crate) struct Variable {
    pub(crate) name: Ident,
    /// Whether it is declared `mut`.
    pub(crate) is_mutable: bool,
    pub(crate) kind: Kind,
    /// The parameter's attributes.
    pub(crate) attrs: Vec<Attribute>,
}

/// What the name of a variable's type shows about it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Numbers and strings, also in a `Vec`, an `Option` or a tuple.
    PlainData,
    SharedReference,
    MutableReference,
    /// An `Arc` or a lock's guard, out of which no field can be moved.
    Pointer,
    Box,
    Other,
}

impl Kind {
    fn of(ty: &Type) -> Self {
        let is_named = |name: &str| last_segment(ty).is_some_and(|segment| segment.ident == name);
        match bare(ty) {
            Type::Reference(reference) if reference.mutability.is_some() => Self::MutableReference,
            Type::Reference(_) => Self::SharedReference,
            _ if is_plain_data(ty) => Self::PlainData,
            _ if is_guard(ty) || is_named("Arc") => Self::Pointer,
            _ if is_named("Box") => Self::Box,
            _ => Self::Other,
        }
    }
}

fn is_plain_data(ty: &Type) -> bool {
    let text = text(ty);
    let mut words = text.split([' ', '<', '>', '(', ')', ',']);
    words.all(|word| word.is_empty() || PLAIN_DATA.contains(&word))
}

/// Returns the variables of this parameter that the body may use, except for shared references, which need no care. The
/// expansion must not name an unused one, or rustc would not warn of it.
pub(crate) fn used(parameter: &FnArg, body: &Block) -> Vec<Variable> {
    let mut variables = match parameter {
        FnArg::Receiver(receiver) => vec![of_receiver(receiver)],
        FnArg::Typed(typed) => of_pattern(typed),
    };
    variables.retain(|variable| variable.kind != Kind::SharedReference && may_use(body, &variable.name));
    variables
}

fn of_receiver(receiver: &Receiver) -> Variable {
    let kind = match &receiver.kind {
        ReceiverKind::Reference(_, _, None) => Kind::SharedReference,
        ReceiverKind::Reference(..) => Kind::MutableReference,
        ReceiverKind::Typed(_, ty) => Kind::of(ty),
        _ => Kind::Other,
    };
    Variable {
        name: receiver.self_token.into(),
        is_mutable: receiver.mutability.is_some(),
        kind,
        attrs: Vec::new(),
    }
}

fn of_pattern(parameter: &PatType) -> Vec<Variable> {
    let kind = match Kind::of(&parameter.ty) {
        // These two also describe each part of a value.
        kind @ (Kind::PlainData | Kind::SharedReference) => kind,
        kind if matches!(*parameter.pat, Pat::Ident(_)) => kind,
        _ => Kind::Other,
    };
    let mut names = bindings(&parameter.pat);
    // Drop capitalised names, because syn parses a unit struct in a pattern as a binding.
    names.retain(|name| !name.ident.to_string().starts_with(char::is_uppercase));
    let variables = names.into_iter().map(|name| Variable {
        name: name.ident.clone(),
        is_mutable: name.mutability.is_some() && name.by_ref.is_none(),
        kind,
        attrs: parameter.attrs.clone(),
    });
    variables.collect()
}

/// Whether the name is an expression or in a macro's arguments, where no other variable evidently hides it.
pub(super) fn may_use(body: &Block, name: &Ident) -> bool {
    let mut finder = UseFinder { name, is_found: false };
    finder.visit_block(body);
    finder.is_found
}

/// Whether the body has another variable of this name.
pub(super) fn is_rebound(body: &Block, name: &Ident) -> bool {
    let mut rebound = Bindings::default();
    rebound.visit_block(body);
    rebound.0.iter().any(|binding| binding.ident == *name)
}

/// Whether the expression is a variable, or a field of one.
pub(super) fn is_place(expression: &Expr) -> bool {
    match expression {
        Expr::Path(_) => true,
        Expr::Field(field) => is_place(&field.base),
        _ => false,
    }
}

struct UseFinder<'a> {
    name: &'a Ident,
    is_found: bool,
}

impl UseFinder<'_> {
    fn is_hidden_by(&self, pattern: &Pat) -> bool {
        bindings(pattern).iter().any(|new| new.ident == *self.name)
    }
}

impl Visit<'_> for UseFinder<'_> {
    fn visit_block(&mut self, block: &Block) {
        for statement in &block.stmts {
            self.visit_stmt(statement);
            // A `let` with an attribute may be missing from the build.
            if matches!(statement, Stmt::Local(local) if local.attrs.is_empty() && self.is_hidden_by(&local.pat)) {
                break;
            }
        }
    }

    fn visit_expr_closure(&mut self, closure: &ExprClosure) {
        if !closure.inputs.iter().any(|input| self.is_hidden_by(input)) {
            self.visit_expr(&closure.body);
        }
    }

    fn visit_expr_path(&mut self, path: &ExprPath) {
        self.is_found |= path.path.is_ident(self.name);
    }

    fn visit_token_stream(&mut self, tokens: &TokenStream) {
        self.is_found |= is_mentioned(tokens, self.name);
    }
}
