//! Refuses a key such as `partition-offset`, which looks like a template, but is arithmetic to Rust.

use syn::{BinOp, Expr, Stmt};

use crate::args::Args;
use crate::check::fallbacks::CONVERSIONS;
use crate::check::variables::is_place;
use crate::errors::Errors;
use crate::types::{is_capitalised, text};

/// The signs that make a whole key look like a template.
const ARITHMETIC: [&str; 8] = ["-", "/", "+", "*", "%", "|", "&", "^"];

/// Those that do so in a fingerprint or a tuple, where a sum or a product is usually meant.
const SEPARATORS: [&str; 2] = ["-", "/"];

pub(super) fn check(args: &Args, errors: &mut Errors) {
    for (argument, expression) in args.keys() {
        refuse(argument, expression, &ARITHMETIC, consequence_of_new_key(args), errors);
    }
    if let Some(expression) = &args.fingerprint {
        let consequence = "redeliveries of earlier messages then fail as different ones";
        refuse("fingerprint", expression, &SEPARATORS, consequence, errors);
    }
}

/// What happens if the user follows an error's advice, and the key's text changes.
pub(super) fn consequence_of_new_key(args: &Args) -> &'static str {
    if args.version.is_some() {
        "you first have to copy the stored versions to the new keys, or an older message overwrites newer data"
    } else {
        "messages which were already processed then count as new"
    }
}

/// Returns the arguments `key` and `business_key` with one more part in front, for the user to paste.
pub(super) fn key_with(part: &str, args: &Args) -> String {
    let mut arguments = Vec::new();
    for (argument, written) in &args.texts {
        if let Some((_, key)) = args.keys().find(|(name, _)| name == argument) {
            let tuple = match key {
                _ if written.contains(&format!("({part},")) => written.clone(),
                Expr::Tuple(_) => written.replacen('(', &format!("({part}, "), 1),
                _ => format!("({part}, {written})"),
            };
            arguments.push(format!("{argument} = {tuple:?}"));
        }
    }
    if arguments.is_empty() {
        return format!("key = \"({part}, event.id)\"");
    }
    arguments.join(", ")
}

/// Reports the expression if it is a template, or else the templates among the parts of a tuple.
fn refuse(argument: &str, expression: &Expr, signs: &[&str], consequence: &str, errors: &mut Errors) {
    if let Expr::Tuple(tuple) = expression {
        for part in &tuple.elems {
            refuse(argument, part, &SEPARATORS, consequence, errors);
        }
        return;
    }

    let mut chain = Chain::default();
    chain.add(expression);
    if !chain.is_template(signs) {
        return;
    }
    let tuple = chain.parts.join(", ");
    // rustc underlines all of a quoted key, so the advice has to say which part it replaces.
    let code = code(expression);
    let arithmetic = if chain.has_braces {
        String::new()
    } else {
        format!("; if you mean the arithmetic, replace only `{code}` with `({code})`, which keeps the claims")
    };
    errors.at(expression, format!(
        "`{argument}` is a Rust expression, not a template, so `{code}` computes one number, which different messages share; replace only that with the tuple `({tuple})`, and mind that {consequence}{arithmetic}"
    ));
}

/// The operands and operators of an expression such as `{a}-{b}/{c}`.
#[derive(Default)]
struct Chain {
    /// The variables, fields and getters among the operands.
    parts: Vec<String>,
    operators: Vec<BinOp>,
    has_braces: bool,
    /// Whether there is another operand, such as a constant or a part in brackets.
    has_other_operand: bool,
}

impl Chain {
    /// Nobody puts braces around an operand of real arithmetic. Without them, only values with the same sign between them,
    /// or with nothing but separators, are taken for a template, because `a * 1000 + b` is a sound key.
    fn is_template(&self, signs: &[&str]) -> bool {
        let is_only = |sign: &&str| self.operators.iter().all(|operator| text(operator) == *sign);
        let has_one_sign = signs.iter().any(is_only);
        let is_separator = |operator| SEPARATORS.contains(&text(operator).as_str());
        let is_joined = has_one_sign || self.operators.iter().all(is_separator);
        self.parts.len() > 1 && (self.has_braces || is_joined && !self.has_other_operand)
    }

    fn add(&mut self, expression: &Expr) {
        match expression {
            Expr::Binary(binary) => {
                self.operators.push(binary.op);
                self.add(&binary.left);
                self.add(&binary.right);
            }
            Expr::Group(group) => self.add(&group.expr),
            Expr::Cast(cast) => self.add(&cast.expr),
            Expr::Block(block) => {
                if let [Stmt::Expr(inner, None)] = block.block.stmts.as_slice() {
                    self.has_braces = true;
                    self.parts.push(code(inner));
                }
            }
            Expr::Path(path) if is_capitalised(&path.path) => self.has_other_operand = true,
            // Such a value is a string, which `+` extends.
            Expr::MethodCall(call) if CONVERSIONS.iter().any(|name| call.method == name) => {
                self.has_other_operand = true;
            }
            Expr::Call(call) if text(&call.func).ends_with("::from") && call.args.iter().all(is_place) => {
                self.parts.push(code(expression));
            }
            Expr::MethodCall(call) if call.args.is_empty() && is_place(&call.receiver) => {
                self.parts.push(code(expression));
            }
            place if is_place(place) => self.parts.push(code(place)),
            _ => self.has_other_operand = true,
        }
    }
}

/// Prints an expression as its author would write it.
pub(super) fn code(expression: &Expr) -> String {
    let code = text(expression).replace(" . ", ".").replace(" ()", "()");
    code.replace("{ ", "{").replace(" }", "}")
}
