//! Refuses a key that falls back to a constant, so that all messages without an id count as one.
//!
//! One part of a tuple may have a fallback if another part still tells the messages apart. An empty fallback is left alone
//! too, because a delivery with an empty key fails.

use quote::ToTokens as _;
use syn::punctuated::Punctuated;
use syn::{Block, Expr, ExprCall, ExprLit, ExprMethodCall, Lit, LitStr, Macro, Path, Stmt, Token};

use crate::args::Args;
use crate::errors::Errors;
use crate::types::{is_capitalised, strings, text};

/// The methods that turn a value into another form of the same key.
pub(super) const CONVERSIONS: [&str; 10] = [
    "as_bytes",
    "as_ref",
    "as_str",
    "clone",
    "into",
    "to_lowercase",
    "to_owned",
    "to_string",
    "to_vec",
    "trim",
];

/// What the syntax shows about a constant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Constant {
    Empty,
    NotEmpty,
    /// The default of its type, of which only the type checker knows whether it is empty.
    Default,
}

/// An expression that may yield a constant in place of a missing value.
struct Fallback {
    expression: Expr,
    constant: Constant,
}

/// Refuses each fallback that is evidently not empty.
pub(super) fn check(args: &Args, errors: &mut Errors) {
    for expression in find(args, Constant::NotEmpty) {
        errors.at(
            expression,
            "all messages that lack an id get the same key from this fallback, so all but the first are lost; reject such a message before you call the handler, and remove only the fallback, which keeps the claims of the others; if the fallback stands for one real thing, apply it in the caller",
        );
    }
}

/// Returns the keys that fall back to the default of their type, which the type checker has to judge.
pub(crate) fn defaults(args: &Args) -> impl Iterator<Item = Expr> {
    find(args, Constant::Default)
}

/// Returns the strings that the keys may end in, such as the `"None"` in `(id, part.unwrap_or("None"))`.
pub(crate) fn own_words(args: &Args) -> Vec<String> {
    args.keys().flat_map(|(_, key)| last_words(key)).collect()
}

fn last_words(key: &Expr) -> Vec<String> {
    let parts = varying_parts(unwrapped(key));
    let last = match unwrapped(key) {
        Expr::Tuple(tuple) => tuple.elems.last().unwrap_or(key),
        _ => key,
    };
    let mut words = Vec::from_iter(strings(last.to_token_stream()).iter().map(LitStr::value));

    // Formatting an `Option` with `{:?}` is a fallback too, provided that something else tells the messages apart.
    let has_other_part = |template: &str| parts.len() > 1 || template.matches('{').count() > 1;
    if words.iter().any(|word| word.ends_with("?}") && has_other_part(word)) {
        words.push("None".to_owned());
    }
    words
}

/// Returns the parts of a tuple that are no constants.
pub(super) fn varying_parts(key: &Expr) -> Vec<&Expr> {
    match key {
        Expr::Tuple(tuple) => tuple.elems.iter().filter(|part| constant(part).is_none()).collect(),
        _ => vec![key],
    }
}

fn find(args: &Args, constant: Constant) -> impl Iterator<Item = Expr> {
    let fallbacks = args.keys().filter_map(|(_, key)| fallback_in(key));
    let alike = fallbacks.filter(move |fallback| fallback.constant == constant);
    alike.map(|fallback| fallback.expression)
}

fn fallback_in(key: &Expr) -> Option<Fallback> {
    let key = unwrapped(key);
    let constant = match key {
        Expr::Macro(call) => return fallback_in_format(&call.mac),
        Expr::Tuple(_) => {
            let [only] = varying_parts(key)[..] else { return None };
            // Beside a constant, a word names one more thing of that kind, as in `("settings", tenant.unwrap_or("default"))`.
            let value = match unwrapped(only) {
                Expr::MethodCall(call) => call.args.first().to_token_stream(),
                other => other.to_token_stream(),
            };
            return fallback_in(only).filter(|_| strings(value).is_empty());
        }
        Expr::MethodCall(call) => fallback_of_method(call)?,
        Expr::Match(cases) => {
            let is_none = |pattern: &syn::Pat| ["None", "_"].contains(&text(pattern).as_str());
            constant(&cases.arms.iter().find(|arm| is_none(&arm.pat))?.body)?
        }
        Expr::If(branches) if matches!(*branches.cond, Expr::Let(_)) => constant(&branches.else_branch.as_ref()?.1)?,
        _ => return None,
    };
    Some(Fallback {
        expression: key.clone(),
        constant,
    })
}

fn fallback_of_method(call: &ExprMethodCall) -> Option<Constant> {
    match (call.method.to_string().as_str(), call.args.first()) {
        ("unwrap_or_default", None) => Some(Constant::Default),
        ("unwrap_or" | "map_or", Some(value)) => constant(value),
        ("unwrap_or_else" | "map_or_else", Some(Expr::Closure(closure))) => constant(&closure.body),
        ("unwrap_or_else" | "map_or_else", Some(Expr::Path(function))) => returned_by(&function.path),
        _ => None,
    }
}

/// Looks into `format!("order-{}", id.unwrap_or(0))`, where the fallback is the only part that varies.
fn fallback_in_format(call: &Macro) -> Option<Fallback> {
    let arguments = call
        .parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated)
        .ok()?;
    let [
        Expr::Lit(ExprLit {
            lit: Lit::Str(template),
            ..
        }),
        value,
    ] = arguments.iter().collect::<Vec<_>>()[..]
    else {
        return None;
    };
    let template = template.value();
    if !call.path.is_ident("format") || template.matches('{').count() != 1 {
        return None;
    }
    let mut fallback = fallback_in(value)?;
    if template != "{}" {
        fallback.constant = Constant::NotEmpty;
    }
    Some(fallback)
}

/// Returns `None` unless the expression is evidently a constant.
fn constant(expression: &Expr) -> Option<Constant> {
    match unwrapped(expression) {
        Expr::Lit(literal) => Some(match &literal.lit {
            Lit::Str(text) if text.value().is_empty() => Constant::Empty,
            Lit::ByteStr(bytes) if bytes.value().is_empty() => Constant::Empty,
            _ => Constant::NotEmpty,
        }),
        Expr::Unary(negated) => constant(&negated.expr),
        // A message without a key is not given another's.
        Expr::Path(path) if path.path.is_ident("None") => None,
        Expr::Path(path) if is_capitalised(&path.path) => Some(Constant::NotEmpty),
        Expr::Call(call) => constant_call(call),
        _ => None,
    }
}

fn constant_call(call: &ExprCall) -> Option<Constant> {
    let Expr::Path(function) = &*call.func else {
        return None;
    };
    let is_conversion = is_capitalised(&function.path) || function.path.segments.last()?.ident == "from";
    match call.args.len() {
        0 => returned_by(&function.path),
        1 if is_conversion => constant(&call.args[0]),
        _ => None,
    }
}

/// Returns the constant of a well-known function without parameters.
fn returned_by(function: &Path) -> Option<Constant> {
    let names: Vec<String> = function
        .segments
        .iter()
        .map(|segment| segment.ident.to_string())
        .collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    match names[..] {
        [.., "String" | "Vec", "new"] => Some(Constant::Empty),
        [.., "nil" | "max"] => Some(Constant::NotEmpty),
        [.., "default"] => Some(Constant::Default),
        _ => None,
    }
}

/// Removes the parentheses, borrows and conversions around an expression.
pub(super) fn unwrapped(expression: &Expr) -> &Expr {
    match expression {
        Expr::Paren(paren) => unwrapped(&paren.expr),
        Expr::Group(group) => unwrapped(&group.expr),
        Expr::Reference(reference) => unwrapped(&reference.expr),
        Expr::Cast(cast) => unwrapped(&cast.expr),
        Expr::Block(block) => only_expression(&block.block).map_or(expression, unwrapped),
        Expr::MethodCall(call) if CONVERSIONS.iter().any(|name| call.method == name) => unwrapped(&call.receiver),
        _ => expression,
    }
}

pub(super) fn only_expression(block: &Block) -> Option<&Expr> {
    match block.stmts.as_slice() {
        [Stmt::Expr(expression, None)] => Some(expression),
        _ => None,
    }
}
