//! Checks `each` against the parameter that holds the messages.

use syn::{FnArg, Pat, PatIdent, PatType, Type};

use crate::args::Each;
use crate::errors::{Errors, nearest};
use crate::handler::{Handler, Transaction};
use crate::types::{bare, bindings, generic_types, last_segment, referent, text, vec_item};

/// The parts of the handler that `each` refers to.
pub(crate) struct Batch {
    /// The pattern for one message.
    pub(crate) pattern: Pat,
    /// The names that the pattern binds.
    pub(crate) names: Vec<String>,
    /// The binding that holds all messages, such as `events` or `mut events`.
    pub(crate) messages: PatIdent,
    /// The type of that parameter: a `Vec`, or a wrapper that the parameter's pattern unpacks, as in `Json(events)`.
    pub(crate) ty: Type,
}

impl Batch {
    /// Finds the parameter that holds a batch: `events` in `each = "event in events"`. Reports an error and returns
    /// `None` if there is none, or if its type is unsuitable. The body gets only the messages that are not duplicates,
    /// so a type that cannot be rebuilt from them, such as a slice, is refused.
    pub(crate) fn find(each: &Each, handler: &Handler, errors: &mut Errors) -> Option<Self> {
        // The pattern before `in` has to bind a name, which `key` can then use.
        let pattern = &each.pattern;
        let names: Vec<String> = bindings(pattern).iter().map(|name| name.ident.to_string()).collect();
        if names.is_empty() {
            let text = format!(
                "`{}` names no message to take the key from; write `each = \"event in {}\"`",
                text(pattern),
                each.messages
            );
            errors.at(pattern, text);
            return None;
        }

        // Find the parameter that binds the name after `in`.
        let found = handler.parameters().find_map(|input| match input {
            FnArg::Typed(PatType { pat, ty, .. }) => {
                let name = bindings(pat).into_iter().find(|name| name.ident == each.messages)?;
                Some((name, pat, ty))
            }
            FnArg::Receiver(_) => None,
        });
        let Some((messages, pat, ty)) = found else {
            report_missing(each, handler, errors);
            return None;
        };
        // Check that the parameter is a `Vec` only if its pattern is a plain name. In `Json(events): Json<..>`, the
        // declared type is the wrapper's, and not that of `events`.
        let is_whole = matches!(&**pat, Pat::Ident(_));
        if is_whole && is_no_vec(ty) {
            let name = &messages.ident;
            let item = item(ty);
            let text = format!(
                "the handler takes the messages by value, because it gets only the fresh ones: write `{name}: Vec<{item}>`, or `{name}: Vec<&{item}>` for a slice, which callers pass as `.iter().collect()`"
            );
            errors.at(ty, text);
            return None;
        }

        // `events: Json<Vec<..>>` is not a `Vec` either, but it needs different advice.
        if is_whole && is_json_of_vec(ty) {
            let name = &messages.ident;
            let text = format!(
                "`each` goes through a `Vec`; for a batch of messages, write `{name}: Vec<Json<Order>>`, and for the parts of one message, `Json({name}): {}`",
                text(ty)
            );
            errors.at(ty, text);
            return None;
        }

        Some(Self {
            pattern: pattern.clone(),
            names,
            messages: messages.clone(),
            ty: (**ty).clone(),
        })
    }
}

/// Reports that `each` names no parameter, and suggests one.
fn report_missing(each: &Each, handler: &Handler, errors: &mut Errors) {
    let name = each.messages.to_string();
    let parameters = handler.names().map(|(_, name)| name.to_string());
    let candidates: Vec<String> = parameters.filter(|name| name != "self").collect();
    let transaction = handler.transaction.as_ref().and_then(Transaction::name);
    let fault = if transaction.as_ref() == Some(&name) {
        "`each` names the transaction, which holds no messages".to_owned()
    } else {
        format!("`each` names `{name}`, which is not a parameter of the handler")
    };
    let hint = match nearest(&name, candidates.iter().map(String::as_str)) {
        Some(meant) => format!("did you mean `{meant}`?"),
        None if candidates.is_empty() => "add the messages as a parameter, `events: Vec<Event>`".to_owned(),
        None => format!(
            "name the parameter that holds the messages: `{}`",
            candidates.join("` or `")
        ),
    };
    errors.at(&each.messages, format!("{fault}; {hint}"));
}

/// Whether the type is written as `Json<Vec<..>>`. Any other `Json` may be the user's own alias of a `Vec`.
fn is_json_of_vec(ty: &Type) -> bool {
    let json = last_segment(ty).filter(|segment| segment.ident == "Json");
    json.is_some_and(|json| generic_types(json).any(|inner| vec_item(inner).is_some()))
}

/// Whether the type is certainly not an owned `Vec`. Any named type passes, because it may be an alias of a `Vec`.
fn is_no_vec(ty: &Type) -> bool {
    matches!(
        bare(ty),
        Type::Reference(_) | Type::Slice(_) | Type::Array(_) | Type::ImplTrait(_)
    )
}

/// Returns the type of one message, for the `Vec<..>` that the error message suggests.
fn item(ty: &Type) -> String {
    match referent(ty) {
        Type::Slice(slice) => text(&slice.elem),
        Type::Array(array) => text(&array.elem),
        other => vec_item(other).map_or_else(|| "Event".to_owned(), text),
    }
}
