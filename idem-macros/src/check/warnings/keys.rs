//! Warns of a key that merges different messages, or differs between the deliveries of one message.

use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::spanned::Spanned as _;
use syn::visit::{self, Visit};
use syn::{BinOp, Expr, ExprCall, ExprMethodCall, ExprPath, Macro, Path, Stmt, Token};

use crate::args::Args;
use crate::check::arrival::CLOCKS;
use crate::check::variables::is_place;
use crate::check::warnings::warning::Warning;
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
        // A version is a number, so arithmetic is ordinary there.
        if argument != "version" {
            check_template(argument, expression, warnings);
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

/// Warns of `{partition}-{offset}`, which Rust reads as a subtraction.
fn check_template(argument: &str, expression: &Expr, warnings: &mut Vec<Warning>) {
    if let Expr::Tuple(tuple) = expression {
        for part in &tuple.elems {
            check_template(argument, part, warnings);
        }
    }
    let mut chain = Chain::default();
    chain.add(expression);
    // Nobody puts braces around an operand of real arithmetic. Without them, only a plain `a-b` is taken for a template,
    // because `a * 1000 + b` is a sound key.
    let is_template = chain.has_braces || !chain.has_arithmetic;
    if is_template && chain.parts.len() > 1 {
        let tuple = chain.parts.join(", ");
        warnings.push(Warning {
            name: "arithmetic_is_not_a_template",
            span: expression.span(),
            text: format!(
                "`{argument}` is a Rust expression, not a template, so this computes one number, which different messages share; write the tuple `({tuple})`, and mind that messages which were already processed then count as new"
            ),
        });
    }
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
