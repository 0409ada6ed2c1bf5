//! Takes the `#[effect]` parameters out of a handler's signature.

use syn::ext::IdentExt as _;
use syn::{Attribute, FnArg, LitStr, Pat, PatType, Signature};

use crate::args::effect::{self, EffectArgs};
use crate::errors::Errors;
use crate::types::text;

/// A parameter under `#[effect(..)]`.
pub(crate) struct Effect {
    /// The parameter's position among the effects.
    pub(crate) place: usize,
    pub(crate) parameter: PatType,
    pub(crate) args: EffectArgs,
}

impl Effect {
    /// Returns the name under which the effect is stored: its `name` argument, or else its parameter's name. The result
    /// is empty for a pattern without `name`. Leading underscores are dropped, so that silencing an unused result does
    /// not rename the effect.
    pub(crate) fn name(&self) -> String {
        let own = match &*self.parameter.pat {
            Pat::Ident(name) => name.ident.unraw().to_string().trim_start_matches('_').to_owned(),
            _ => String::new(),
        };
        self.args.name.as_ref().map_or(own, LitStr::value)
    }
}

/// Whether the attribute is `#[effect]` or `#[idem::effect]`.
pub(super) fn is_effect(attribute: &Attribute) -> bool {
    matches!(text(attribute.path()).as_str(), "effect" | "idem::effect")
}

/// Removes the `#[effect]` parameters from the signature, and returns them in order.
pub(super) fn take(signature: &mut Signature, errors: &mut Errors) -> Vec<Effect> {
    let mut effects = Vec::new();
    for pair in std::mem::take(&mut signature.inputs).into_pairs() {
        if let FnArg::Typed(parameter) = pair.value()
            && let Some(first) = parameter.attrs.iter().position(is_effect)
        {
            let mut parameter = parameter.clone();
            let args = effect::parse(&parameter.attrs.remove(first), errors);
            for other in &parameter.attrs {
                errors.at(other, "an effect's parameter is one call, and takes no other attribute; give each effect its own parameter, and put other attributes on the handler");
            }
            effects.push(Effect {
                place: effects.len(),
                parameter,
                args,
            });
        } else {
            signature.inputs.extend([pair]);
        }
    }
    effects
}
