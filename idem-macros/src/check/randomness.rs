//! Refuses a key that differs between the deliveries of one message, because it reads a clock or is random.

use quote::ToTokens;
use syn::punctuated::Punctuated;
use syn::visit::{self, Visit};
use syn::{Expr, ExprCall, ExprMethodCall, ExprPath, Macro, Path, Token};

use crate::args::Args;
use crate::check::arrival::CLOCKS;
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

pub(super) fn check(args: &Args, errors: &mut Errors) {
    let mut subjects: Vec<_> = args.keys().collect();
    subjects.extend(args.version.iter().map(|version| ("version", version)));
    subjects.extend(args.fingerprint.iter().map(|content| ("fingerprint", content)));

    for (argument, expression) in subjects {
        let mut sources = Sources::default();
        sources.visit_expr(expression);
        let Some(source) = sources.first.map(text) else {
            continue;
        };
        let explanation = explanation(argument, &source);
        errors.at(expression, format!(
            "`{source}` makes `{argument}` {explanation}; an earlier message keeps its claim if it gets the same value as before, and otherwise counts as new"
        ));
    }
}

/// Says what the `source` does to the argument, and what to do instead.
fn explanation(argument: &str, source: &str) -> &'static str {
    let name = source.rsplit("::").next().unwrap_or(source);
    // Functions such as `now_v7` read the clock too, but return an id.
    let is_clock = name == "elapsed" || CLOCKS.contains(&name) && !name.starts_with("now_v");
    match argument {
        "key" if is_clock => {
            "depend on when the handler runs, so a later redelivery is not recognised, and is applied again; pass the message's own time or date instead"
        }
        "key" => {
            "differ in each delivery, so a redelivery is not recognised, and is applied again; take the id from the message, and if one without an id is meant to run every time, generate its id in the caller"
        }
        "business_key" if is_clock => {
            "depend on when the handler runs, so a retry after midnight counts as a new action, and calls its effects again; pass the message's date instead"
        }
        "business_key" => {
            "differ in each delivery, so a retry counts as a new action, and calls its effects again; take it from the message, and if one without it is meant to be a new action, generate the value in the caller"
        }
        "version" => {
            "differ in each delivery, so a redelivery is not recognised, and is applied again; take it from the message, and handle messages that lack it before you call the handler"
        }
        _ => {
            "differ in each delivery, so a redelivery fails as a different message; take it from the message, and handle messages that lack it before you call the handler"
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
