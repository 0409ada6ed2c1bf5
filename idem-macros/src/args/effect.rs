//! Parses the arguments of `#[effect(..)]`.

use syn::ext::IdentExt as _;
use syn::parse::ParseStream;
use syn::{Attribute, Expr, Ident, LitStr, Meta};

use crate::args::reader::{Reader, skip_to_comma};
use crate::errors::{Errors, nearest};
use crate::types::text;

/// One argument: its name, an example of it for error messages, and the function that reads its value.
type Row = (&'static str, &'static str, fn(&mut EffectArgs, &mut Reader<'_, '_>));

const ARGUMENTS: [Row; 7] = [
    ("via", "via = \"STRIPE\"", |args, reader| args.via = reader.expression()),
    ("request", "request = \"order.amount\"", |args, reader| {
        args.request = reader.expression();
    }),
    ("read", "read = \"unpaid(tx, order.id)\"", |args, reader| {
        args.read = reader.expression();
    }),
    ("call", "call = \"stripe.charge(key, order)\"", |args, reader| {
        args.call = reader.expression();
    }),
    ("find", "find = \"stripe.find(key)\"", |args, reader| {
        args.find = reader.expression();
    }),
    ("name", "name = \"charge\"", |args, reader| args.name = name(reader)),
    ("no_ledger", "no_ledger", |args, reader| {
        reader.flag(" to rely on the provider's memory alone");
        args.no_ledger = Some(reader.name.clone());
    }),
];

/// The parsed arguments of one `#[effect(..)]`. An argument with an invalid value is `None`.
#[derive(Default)]
pub(crate) struct EffectArgs {
    pub(crate) via: Option<Expr>,
    pub(crate) request: Option<Expr>,
    pub(crate) read: Option<Expr>,
    pub(crate) call: Option<Expr>,
    pub(crate) find: Option<Expr>,
    pub(crate) name: Option<LitStr>,
    pub(crate) no_ledger: Option<Ident>,
    written: Vec<&'static str>,
}

/// Parses an `#[effect(..)]` attribute, and reports a missing `via` or `call`.
pub(crate) fn parse(attribute: &Attribute, errors: &mut Errors) -> EffectArgs {
    let mut args = EffectArgs::default();
    let errors_before = errors.count();
    if let Meta::List(list) = &attribute.meta {
        let parsed = list.parse_args_with(|input: ParseStream<'_>| {
            while !input.is_empty() {
                args.parse_one(input, errors)?;
                skip_to_comma(input, &ARGUMENTS.map(|(name, ..)| name))?;
            }
            Ok(())
        });
        parsed.unwrap_or_else(|error| errors.push(error));
    }
    let missing = match (&args.via, &args.call) {
        (None, None) => {
            "an effect needs a provider and a call; write `#[effect(via = \"STRIPE\", call = \"stripe.charge(key, order)\")]`"
        }
        (None, _) => {
            "`via` is missing: the provider decides whether a call may be repeated; declare `const STRIPE: Provider = Provider::keyed(..)` or `Provider::once()`, and add `via = \"STRIPE\"`"
        }
        (_, None) => "`call` is missing: the future that causes the effect; add `call = \"stripe.charge(key, order)\"`",
        _ => return args,
    };
    // Report the missing argument only if there was no other error. Otherwise it is probably the argument that was just
    // reported as misspelt or invalid.
    if errors.count() == errors_before {
        errors.at(attribute.path(), missing);
    }
    args
}

impl EffectArgs {
    /// Returns the variables that the attribute defines for the `call` expression.
    pub(crate) fn given_to_call(&self) -> &'static [&'static str] {
        if self.request.is_some() || self.read.is_some() {
            &["key", "request"]
        } else {
            &["key"]
        }
    }

    /// Parses one argument of `#[effect(..)]` into `self`. An unknown name, a repeated name and an invalid value are
    /// added to `errors`. Returns `Err` only if the input does not start with a name.
    fn parse_one(&mut self, input: ParseStream<'_>, errors: &mut Errors) -> syn::Result<()> {
        let names = ARGUMENTS.map(|(name, ..)| name);
        let list_of_names = format!("the arguments of an effect are `{}`", names.join("`, `"));
        let name = &Ident::parse_any(input)
            .map_err(|error| syn::Error::new(error.span(), format!("expected a name; {list_of_names}")))?;

        // `ARGUMENTS` has a row for each argument: its name, an example for error messages, and the function that
        // stores its value in `self`. `self.written` lists the arguments that were already parsed.
        match ARGUMENTS.into_iter().find(|(argument, ..)| name == argument) {
            Some((argument, ..)) if self.written.contains(&argument) => {
                errors.at(name, format!("`{name}` is given twice; keep the one you mean"));
            }
            Some((argument, form, read)) => {
                read(
                    self,
                    &mut Reader {
                        name,
                        form,
                        input,
                        errors,
                    },
                );
                self.written.push(argument);
            }
            None => {
                // The name is unknown. Recognize the words that users are likely to try, and otherwise look for a typo.
                let hint = match name.to_string().as_str() {
                    "provider" => "did you mean `via`?".to_owned(),
                    "skip" | "when" | "if" | "unless" | "prepare" => {
                        "write `read = \"unpaid(tx, order.id)\"`, which returns the request, or `None` to skip the call"
                            .to_owned()
                    }
                    "timeout" | "lease" | "margin" => {
                        format!("it belongs to the provider: `Provider::keyed(..).{name}(..)`")
                    }
                    other => nearest(other, names).map_or(list_of_names, |meant| format!("did you mean `{meant}`?")),
                };
                errors.at(name, format!("an effect has no argument `{name}`; {hint}"));
            }
        }
        Ok(())
    }
}

/// Reads `name`, under which the effect is stored in the table of effects.
fn name(reader: &mut Reader<'_, '_>) -> Option<LitStr> {
    let name = reader.string("an effect's name goes in quotes", |value| text(value))?;
    let value = name.value();
    if !(1..=255).contains(&value.len()) || value.contains(|c: char| c.is_whitespace() || c.is_control()) {
        return reader.refuse(
            name,
            "an effect's name is stored, and has 1 to 255 bytes without whitespace; write `name = \"charge\"`",
        );
    }
    Some(name)
}
