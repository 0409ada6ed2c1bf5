//! Refuses a key that does not tell the types of a generic handler apart. All of them share its consumer, so a refund with a
//! payment's id would be skipped as a duplicate.

use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Expr, ExprCall, ExprField, ExprMethodCall, ExprPath, FnArg, Ident, Macro, Pat, Token, Type};

use crate::args::Args;
use crate::check::batch::Batch;
use crate::check::fallbacks::{CONVERSIONS, unwrapped, varying_parts};
use crate::check::mentions::is_mentioned;
use crate::check::templates::consequence_of_new_key;
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::{bare, generic_types, last_segment, referent, text, vec_item};

/// Further methods that only convert an id which the caller has chosen.
const OF_IDS: [&str; 5] = ["borrow", "deref", "into_iter", "to_be_bytes", "try_into"];

/// The methods by which a message says what type it has.
const KINDS: [&str; 6] = ["kind", "event_type", "message_type", "type_name", "topic", "subject"];

/// The usual names of a message's own id.
const IDS: [&str; 3] = ["id", "event_id", "message_id"];

/// The usual names of what many messages share, and so is no id.
const SCOPES: [&str; 3] = ["region", "tenant", "tenant_id"];

pub(super) fn check(args: &Args, handler: &Handler, batch: Option<&Batch>, errors: &mut Errors) {
    let variables = generic_variables(handler, batch);
    for (argument, expression) in args.keys() {
        let mut uses = Uses {
            variables: &variables,
            ids: Vec::new(),
            typed: Vec::new(),
            has_other_id: false,
            may_have_other_id: false,
            has_kind: false,
            type_name: None,
        };
        uses.visit_expr(expression);

        if let Some(name) = uses.type_name {
            errors.at(expression, format!(
                "`{name}` changes when a type is moved or renamed, and may change with the compiler, so a redelivery would be applied again; use a constant of the type, such as `T::KIND`, and give it the text that `{name}` returns today to keep the claims"
            ));
            continue;
        }
        if let Some(Variable { name, parameter }) = uses.untyped(expression)
            && !args.has("allow_shared_consumer")
        {
            let kind = match parameter {
                Some(parameter) => format!("a constant of the type, as in `({parameter}::KIND, ..)`"),
                None => format!("the type's name, as in `({name}.kind(), ..)`"),
            };
            let consequence = consequence_of_new_key(args);
            errors.at(expression, format!(
                "all types of `{name}` share this consumer, but `{argument}` does not say which type a message has, so a message is lost if one of another type had its id; keep all of its parts, add {kind}, and mind that {consequence}; if keys never collide across types, add `allow_shared_consumer`, which keeps the claims"
            ));
        }
    }
}

/// Whether the last part of a tuple, where the id usually stands, is neither a constant nor taken from a generic variable.
fn ends_in_other_value(key: &Expr, variables: &[Variable]) -> bool {
    let Expr::Tuple(_) = unwrapped(key) else {
        return false;
    };
    let last = varying_parts(unwrapped(key)).pop();
    last.is_some_and(|last| !variables.iter().any(|variable| is_mentioned(last, &variable.name)))
}

/// Whether a field or a method of this name probably holds an id.
fn is_named_like_id(name: &str) -> bool {
    matches!(
        name.rsplit('_').next(),
        Some("id" | "key" | "number" | "reference" | "uuid")
    ) && !SCOPES.contains(&name)
}

/// A variable whose type each caller chooses.
struct Variable {
    name: Ident,
    /// The type parameter, which `impl Trait` and `dyn Trait` lack.
    parameter: Option<Ident>,
}

fn generic_variables(handler: &Handler, batch: Option<&Batch>) -> Vec<Variable> {
    let mut typed_patterns = Vec::new();
    for input in handler.parameters() {
        if let FnArg::Typed(input) = input {
            typed_patterns.push((&*input.pat, &*input.ty));
        }
    }
    if let Some(batch) = batch
        && let Some(item) = vec_item(&batch.ty).or_else(|| vec_item(wrapped(&batch.ty)?))
    {
        typed_patterns.push((&batch.pattern, item));
    }
    let variable = |(pattern, ty)| generic_variable(handler, pattern, ty);
    typed_patterns.into_iter().filter_map(variable).collect()
}

fn generic_variable(handler: &Handler, pattern: &Pat, ty: &Type) -> Option<Variable> {
    let ty = referent(ty);
    let name = match pattern {
        Pat::Ident(binding) => binding.ident.clone(),
        Pat::TupleStruct(wrapper) if wrapper.elems.len() == 1 => {
            return generic_variable(handler, &wrapper.elems[0], wrapped(ty)?);
        }
        _ => return None,
    };
    if matches!(bare(ty), Type::ImplTrait(_) | Type::TraitObject(_)) {
        return Some(Variable { name, parameter: None });
    }

    let segment = last_segment(ty)?;
    if ["Arc", "Box", "Json", "Rc"]
        .iter()
        .any(|pointer| segment.ident == pointer)
    {
        return generic_variable(handler, pattern, wrapped(ty)?);
    }
    let mut parameters = handler.item.sig.generics.type_params();
    let parameter = parameters.find(|parameter| parameter.ident == text(ty))?;
    Some(Variable {
        name,
        parameter: Some(parameter.ident.clone()),
    })
}

/// Returns the `T` of a type such as `Json<T>`.
fn wrapped(ty: &Type) -> Option<&Type> {
    generic_types(last_segment(ty)?).next()
}

/// A visitor that finds how a key uses the generic variables.
struct Uses<'a> {
    variables: &'a [Variable],
    /// The variables that the key may ask for an id, each with the method.
    ids: Vec<(&'a Variable, Ident)>,
    /// The names of those whose type is part of the key.
    typed: Vec<&'a Ident>,
    /// Whether the key has an id that is not theirs, as in `(client.tenant(), event.id)`.
    has_other_id: bool,
    /// Whether the key has another field that could be the id, as in `(client.zone(), order.order_id)`.
    may_have_other_id: bool,
    /// Whether the key has a variable that names the type, as in `(kind, entry.id())`.
    has_kind: bool,
    /// A function such as `type_name`, if the key calls one.
    type_name: Option<String>,
}

impl<'a> Uses<'a> {
    /// Returns a variable whose id is in the key without its type.
    fn untyped(&self, key: &Expr) -> Option<&'a Variable> {
        let ids = self.ids.iter().filter(|(_, method)| self.gives_id(method, key));
        let mut variables = ids.map(|(variable, _)| *variable);
        variables.find(|variable| !self.has_kind && !self.typed.contains(&&variable.name))
    }

    /// Whether this method of a generic variable gives the key its id, and no other part does.
    fn gives_id(&self, method: &Ident, key: &Expr) -> bool {
        if self.has_other_id {
            return method == "id";
        }
        let name = method.to_string();
        if SCOPES.contains(&name.as_str()) && ends_in_other_value(key, self.variables) {
            return false;
        }
        is_named_like_id(&name) || !self.may_have_other_id
    }

    fn variable(&self, expression: &Expr) -> Option<&'a Variable> {
        let Expr::Path(path) = unwrapped(expression) else {
            return None;
        };
        self.variables
            .iter()
            .find(|variable| path.path.is_ident(&variable.name))
    }

    /// Notes that the key calls this method on the variable alone.
    fn note_call(&mut self, variable: &'a Variable, method: &Ident) {
        let is_one_of = |names: &[&str]| names.iter().any(|name| method == name);
        if is_one_of(&KINDS) {
            self.typed.push(&variable.name);
        } else if !is_one_of(&CONVERSIONS) && !is_one_of(&OF_IDS) {
            self.ids.push((variable, method.clone()));
        }
    }
}

impl Visit<'_> for Uses<'_> {
    /// Skips a method with arguments, as in `client.key_of(event)`. Its receiver is a helper, and not the message. Also skips
    /// one on a converted value, as in `id.as_ref().len()`, whose type is not generic.
    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        if let Some(variable) = self.variable(&call.receiver)
            && call.args.is_empty()
            && !matches!(*call.receiver, Expr::MethodCall(_))
        {
            self.note_call(variable, &call.method);
        }
        visit::visit_expr_method_call(self, call);
    }

    /// Finds a method that is called by its path, as in `T::id(entry)`.
    fn visit_expr_call(&mut self, call: &ExprCall) {
        if let Expr::Path(function) = &*call.func
            && let [argument] = Vec::from_iter(&call.args)[..]
            && let Some(variable) = self.variable(argument)
            && let Some(parameter) = &variable.parameter
            && let Some(method) = function.path.segments.last()
            && is_mentioned(function, parameter)
        {
            return self.note_call(variable, &method.ident);
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_expr_field(&mut self, field: &ExprField) {
        let name = text(&field.member);
        let is_of_self = text(&field.base) == "self";
        self.has_other_id |= IDS.contains(&name.as_str());
        self.may_have_other_id |= is_named_like_id(&name) && !is_of_self;
        visit::visit_expr_field(self, field);
    }

    fn visit_expr_path(&mut self, path: &ExprPath) {
        self.has_other_id |= IDS.iter().any(|name| path.path.is_ident(name));
        self.has_kind |= KINDS.iter().any(|name| path.path.is_ident(name));
        let names: Vec<String> = path.path.segments.iter().map(|part| part.ident.to_string()).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        match names[..] {
            [.., "any", name @ "type_name"] | [.., name @ "type_name_of_val"] => self.type_name = Some(name.to_owned()),
            // Without its type argument, this is a variable.
            ["type_name"] if path.path.get_ident().is_none() => self.type_name = Some("type_name".to_owned()),
            _ => {}
        }
        for variable in self.variables {
            if variable.parameter.as_ref().is_some_and(|name| is_mentioned(path, name)) {
                self.typed.push(&variable.name);
            }
        }
    }

    fn visit_macro(&mut self, call: &Macro) {
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        for argument in arguments.iter().flatten() {
            self.visit_expr(argument);
        }
    }
}
