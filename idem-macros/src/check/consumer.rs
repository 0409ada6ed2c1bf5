//! Refuses a `consumer` that is neither a name in quotes nor a constant, such as one that differs between handlers.

use syn::{Expr, ExprPath};

use crate::args::{Args, Consumer};
use crate::check::mentions::is_mentioned;
use crate::check::templates::{code, consequence_of_new_key, key_with};
use crate::errors::Errors;
use crate::handler::Handler;
use crate::types::text;

pub(super) fn check(args: &Args, handler: &Handler, errors: &mut Errors) {
    match &args.consumer {
        Some(Consumer::Bare(value)) => check_bare(value, args, handler, errors),
        Some(Consumer::Quoted(name)) if name.value().starts_with("self.") && !args.has("allow_shared_consumer") => {
            let advice = advice(&name.value(), args);
            let consequence = consequence_of_new_key(args);
            errors.at(name, format!(
                "this text is the consumer's name, and is not evaluated, so all handlers share it, and all but the first skip each message; {advice}, and mind that {consequence}; if only one handler gets each message, add `allow_shared_consumer`, which keeps the claims"
            ));
        }
        _ => {}
    }
}

fn check_bare(value: &Expr, args: &Args, handler: &Handler, errors: &mut Errors) {
    let advice = advice(&code(value), args);
    let varies =
        format!("the consumer is one name for the whole function, so it cannot differ between calls; {advice}");
    let fault = match value {
        Expr::Path(path) if owner(path).is_some_and(|owner| owner == "Self") => format!(
            "the consumer's name is stored in a static, which cannot use `Self`; write the type's name in its place, or if several types share this function, {advice}"
        ),
        Expr::Path(path) if owner(path).is_some_and(|owner| is_type_parameter(&owner, handler)) => varies,
        Expr::Path(path) if is_constant(path) => return,
        _ if handler.names().any(|(_, name)| is_mentioned(value, &name)) => varies,
        _ => "the consumer is a name in quotes or a constant, because claims are stored under it; write `consumer = \"billing\"`".to_owned(),
    };
    errors.at(value, fault);
}

/// Says how to keep handlers apart by their `name`, which is an expression.
fn advice(name: &str, args: &Args) -> String {
    let keys = key_with(name, args);
    format!("put each handler's name into the key: `consumer = \"handlers\", {keys}`")
}

/// Returns the `H` of `H::NAME` or `<H as Handler>::NAME`.
fn owner(path: &ExprPath) -> Option<String> {
    if let Some(qualified) = &path.qself {
        return Some(text(&qualified.ty));
    }
    let segments = &path.path.segments;
    let first = segments.first().filter(|_| segments.len() > 1)?;
    Some(first.ident.to_string())
}

/// The parameters of a surrounding `impl` cannot be seen from here, so any single capital counts as one.
fn is_type_parameter(name: &str, handler: &Handler) -> bool {
    let mut parameters = handler.item.sig.generics.type_params();
    let is_capital = name.len() == 1 && name.starts_with(char::is_uppercase);
    is_capital || parameters.any(|parameter| parameter.ident == name)
}

fn is_constant(path: &ExprPath) -> bool {
    let last = path.path.segments.last();
    last.is_some_and(|last| !last.ident.to_string().contains(char::is_lowercase))
}
