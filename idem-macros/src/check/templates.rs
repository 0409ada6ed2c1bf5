//! Refuses a key such as `partition-offset`, which looks like a template, but is arithmetic to Rust.

use syn::{BinOp, Expr, Stmt};

use crate::args::Args;
use crate::check::variables::is_place;
use crate::errors::Errors;
use crate::types::{is_capitalised, text};

pub(super) fn check(args: &Args, errors: &mut Errors) {
    for (argument, expression) in args.keys() {
        let consequence = "messages which were already processed then count as new";
        refuse(argument, expression, consequence, errors);
    }
    if let Some(expression) = &args.fingerprint {
        let consequence = "redeliveries of earlier messages then fail as different ones";
        refuse("fingerprint", expression, consequence, errors);
    }
}

/// Reports the expression if it is a template, or else the templates among the parts of a tuple.
fn refuse(argument: &str, expression: &Expr, consequence: &str, errors: &mut Errors) {
    if let Expr::Tuple(tuple) = expression {
        for part in &tuple.elems {
            refuse(argument, part, consequence, errors);
        }
        return;
    }

    let mut chain = Chain::default();
    chain.add(expression);
    if !chain.is_template() {
        return;
    }
    let tuple = chain.parts.join(", ");
    let arithmetic = if chain.has_braces {
        String::new()
    } else {
        let code = code(expression);
        format!("; if you mean the arithmetic, write `({code})`, which keeps the claims")
    };
    errors.at(expression, format!(
        "`{argument}` is a Rust expression, not a template, so this computes one number, which different messages share; write the tuple `({tuple})`, and mind that {consequence}{arithmetic}"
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
    /// Nobody puts braces around an operand of real arithmetic. Without them, only values with the same sign between them
    /// are taken for a template, because `a * 1000 + b` is a sound key.
    fn is_template(&self) -> bool {
        let has_one_sign = self.operators.windows(2).all(|pair| text(pair[0]) == text(pair[1]));
        self.parts.len() > 1 && (self.has_braces || has_one_sign && !self.has_other_operand)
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
            Expr::MethodCall(call) if call.args.is_empty() && is_place(&call.receiver) => {
                self.parts.push(code(expression));
            }
            place if is_place(place) => self.parts.push(code(place)),
            _ => self.has_other_operand = true,
        }
    }
}

/// Prints an expression as its author would write it.
fn code(expression: &Expr) -> String {
    text(expression).replace(" . ", ".").replace(" ()", "()")
}
