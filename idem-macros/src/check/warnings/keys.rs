//! Finds a key that merges different messages, or differs between the deliveries of one message. That is an error where it
//! is certain, and a warning otherwise.

use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr, ExprCall, ExprMethodCall, ExprPath, Macro, Path, Stmt, Token};

use crate::args::Args;
use crate::check::arrival::CLOCKS;
use crate::check::variables::is_place;
use crate::check::warnings::warning::Warning;
use crate::errors::Errors;
use crate::types::text;

/// The functions and macros of well-known crates that return something random, whatever their path is.
const RANDOM: [&str; 9] = [
    "new_v1",
    "new_v4",
    "new_v6",
    "new_v7",
    "random",
    "random_range",
    "thread_rng",
    "nanoid",
    "OsRng",
];

/// Those whose name alone says nothing, each with the crate or the type before it.
const RANDOM_IN: [(&str, &str); 6] = [
    ("Ulid", "new"),
    ("ObjectId", "new"),
    ("RandomState", "new"),
    ("rand", "rng"),
    ("cuid2", "create_id"),
    ("xid", "new"),
];

/// Refuses a `key` or a `business_key` that is a template, or nothing but a clock or a random value.
pub(crate) fn refuse(args: &Args, errors: &mut Errors) {
    let key = args.key.as_ref().map(|key| &key.expression);
    for (argument, expression) in [("key", key), ("business_key", args.business_key.as_ref())] {
        let Some(expression) = expression else { continue };
        for template in templates(expression).iter().filter(|template| template.has_braces) {
            errors.at(template.expression, template.describe(argument));
        }
        if let Some(source) = only_source(expression) {
            errors.at(expression, format!(
                "`{source}` makes `{argument}` differ in each delivery, so a redelivery is not recognised, and is applied again; take it from the message, as in `{argument} = \"event.id\"`, and mind that messages which were already processed then count as new"
            ));
        }
    }
}

/// Returns the source of randomness or time in an expression such as `Uuid::new_v4().to_string()`, which uses nothing else.
fn only_source(expression: &Expr) -> Option<String> {
    match expression {
        Expr::Group(group) => only_source(&group.expr),
        Expr::MethodCall(call) if call.args.is_empty() => only_source(&call.receiver),
        Expr::Call(call) if call.args.is_empty() => {
            let mut sources = Sources::default();
            sources.visit_expr_call(call);
            sources.first.map(text)
        }
        _ => None,
    }
}

pub(super) fn check(args: &Args, warnings: &mut Vec<Warning>) {
    let key = args.key.as_ref().map(|key| &key.expression);
    let again = "a redelivery is not recognised, and is applied again";
    let subjects = [
        ("key", key, again),
        ("business_key", args.business_key.as_ref(), again),
        ("version", args.version.as_ref(), again),
        (
            "fingerprint",
            args.fingerprint.as_ref(),
            "a redelivery fails as a different message",
        ),
    ];
    for (argument, expression, consequence) in subjects {
        let Some(expression) = expression else { continue };
        let is_key = matches!(argument, "key" | "business_key");
        if is_key && only_source(expression).is_some() {
            continue;
        }
        for template in templates(expression) {
            // A version is a number, so arithmetic is ordinary there.
            let is_refused = is_key && template.has_braces;
            if argument != "version" && !is_refused {
                warnings.push(Warning {
                    name: "arithmetic_is_not_a_template",
                    span: template.expression.span(),
                    text: template.describe(argument),
                });
            }
        }
        let mut sources = Sources::default();
        sources.visit_expr(expression);
        if let Some(source) = sources.first {
            let source = text(source);
            warnings.push(Warning {
                name: "differs_in_each_delivery",
                span: expression.span(),
                text: format!(
                    "`{source}` makes `{argument}` differ in each delivery, so {consequence}; take it from the message, and handle messages that lack it before you call the handler"
                ),
            });
        }
    }
}

/// An expression such as `{partition}-{offset}`, which Rust reads as a subtraction.
struct Template<'e> {
    expression: &'e Expr,
    parts: Vec<String>,
    has_braces: bool,
}

impl Template<'_> {
    fn describe(&self, argument: &str) -> String {
        let tuple = self.parts.join(", ");
        format!(
            "`{argument}` is a Rust expression, not a template, so this computes one number, which different messages share; write the tuple `({tuple})`, and mind that messages which were already processed then count as new"
        )
    }
}

/// Returns the expression if it is a template, or else the templates among the parts of a tuple.
fn templates(expression: &Expr) -> Vec<Template<'_>> {
    if let Expr::Tuple(tuple) = expression {
        return tuple.elems.iter().flat_map(templates).collect();
    }
    let mut chain = Chain::default();
    chain.add(expression);
    // Nobody puts braces around an operand of real arithmetic. Without them, only a plain `a-b` is taken for a template,
    // because `a * 1000 + b` is a sound key.
    let is_template = chain.has_braces || !chain.has_arithmetic;
    if !is_template || chain.parts.len() < 2 {
        return Vec::new();
    }
    vec![Template {
        expression,
        parts: chain.parts,
        has_braces: chain.has_braces,
    }]
}

/// The operands of an expression such as `{a}-{b}/{c}`.
#[derive(Default)]
struct Chain {
    /// The variables and fields among them.
    parts: Vec<String>,
    has_braces: bool,
    /// Whether there is an operator other than `-`, or an operand other than a variable or a field.
    has_arithmetic: bool,
}

impl Chain {
    fn add(&mut self, expression: &Expr) {
        match expression {
            Expr::Binary(binary) => {
                self.has_arithmetic |= !matches!(binary.op, BinOp::Sub(_));
                self.add(&binary.left);
                self.add(&binary.right);
            }
            Expr::Group(group) => self.add(&group.expr),
            Expr::Block(block) => {
                if let [Stmt::Expr(inner, None)] = block.block.stmts.as_slice() {
                    self.has_braces = true;
                    self.parts.push(text(inner).replace(" . ", "."));
                }
            }
            Expr::Path(path) if is_constant(&path.path) => self.has_arithmetic = true,
            place if is_place(place) => self.parts.push(text(place).replace(" . ", ".")),
            _ => self.has_arithmetic = true,
        }
    }
}

fn is_constant(path: &Path) -> bool {
    let name = path.get_ident();
    name.is_none_or(|name| name.to_string().starts_with(char::is_uppercase))
}

/// A visitor that finds the first source of randomness or time.
#[derive(Default)]
struct Sources {
    first: Option<proc_macro2::TokenStream>,
}

impl Sources {
    fn check(&mut self, path: &Path) {
        let names: Vec<String> = path.segments.iter().map(|segment| segment.ident.to_string()).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let is_source = match names[..] {
            [.., "fastrand" | "getrandom", _] => true,
            [.., owner, name] if RANDOM_IN.contains(&(owner, name)) => true,
            [.., name] => RANDOM.contains(&name) || CLOCKS.contains(&name),
            [] => false,
        };
        if is_source {
            self.first.get_or_insert_with(|| path.to_token_stream());
        }
    }
}

impl Visit<'_> for Sources {
    /// Skips a single name such as `now`, which is a variable that may hold anything.
    fn visit_expr_path(&mut self, path: &ExprPath) {
        if is_constant(&path.path) {
            self.check(&path.path);
        }
    }

    fn visit_expr_call(&mut self, call: &ExprCall) {
        if let Expr::Path(function) = &*call.func {
            self.check(&function.path);
        }
        visit::visit_expr_call(self, call);
    }

    fn visit_expr_method_call(&mut self, call: &ExprMethodCall) {
        visit::visit_expr_method_call(self, call);
        let is_since_epoch = call.method == "elapsed" && text(&call.receiver).ends_with("UNIX_EPOCH");
        if is_since_epoch || call.method == "now" {
            self.first.get_or_insert_with(|| call.method.to_token_stream());
        }
    }

    fn visit_macro(&mut self, call: &Macro) {
        self.check(&call.path);
        let arguments = call.parse_body_with(Punctuated::<Expr, Token![,]>::parse_terminated);
        for argument in arguments.iter().flatten() {
            self.visit_expr(argument);
        }
    }
}
