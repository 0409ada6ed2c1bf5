//! Generates the code that adds a handler and its arguments to the program's list of handlers, which the pruner and the
//! startup checks read.

use proc_macro2::{Ident, Literal, Span, TokenStream};
use quote::quote;
use syn::ext::IdentExt;

use crate::args::{Args, Backoff, ExprWithText, Window};
use crate::check::fallbacks;
use crate::handler::{Effect, Handler};
use crate::normal_form;
use crate::render::effects::constant;
use crate::render::runtime_path::RuntimePath;

/// Generates the call that adds a handler to the registry. The pruner, the doctor and the check for unsafe changes read
/// its arguments from there.
pub(super) fn call(handler: &Handler, args: &Args, key: &ExprWithText, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let consumer = &args.consumer;
    let name = handler.item.sig.ident.unraw().to_string();
    let key = &key.text;
    let mut builder = quote!(#private::Handler::new(#consumer, #name, #key));

    if let Some(window) = &args.retain {
        let retain = kept(window, runtime);
        builder.extend(quote!(.retain(#retain)));
    }
    if let Some(redelivery) = args.redelivery.as_ref().and_then(milliseconds) {
        builder.extend(quote!(.redelivery_ms(#redelivery)));
    }
    if args.has("business_key") {
        builder.extend(quote!(.business_key()));
    }
    if let Some(window) = &args.business_retain {
        let retain = kept(window, runtime);
        builder.extend(quote!(.business_retain(#retain)));
    }

    // For these arguments, the registry only records that they are present.
    for argument in ["version", "gapless", "each", "coalesce", "allow_shared_consumer"] {
        if args.has(argument) {
            let method = Ident::new(argument, Span::call_site());
            builder.extend(quote!(.#method()));
        }
    }
    let words = fallbacks::own_words(args);
    if !words.is_empty() {
        builder.extend(quote!(.words_in_keys(&[#(#words),*])));
    }
    if let Some(time) = &args.time {
        let time = &time.text;
        builder.extend(quote!(.time(#time)));
    }
    if let Some(attempts) = &args.attempts {
        builder.extend(quote!(.attempts(#attempts)));
    }
    if let Some(timeout) = args.timeout {
        let timeout = Literal::u128_unsuffixed(timeout.as_millis());
        builder.extend(quote!(.timeout_ms(#timeout)));
    }
    builder.extend(args.backoff.as_ref().map(backoff));
    if let Some(window) = &args.letter_retain {
        let retain = kept(window, runtime);
        builder.extend(quote!(.letter_retain(#retain)));
    }

    // List the effects (calls to external APIs) that are recorded in the database. Then add the longest time that each
    // effect's call may take.
    let recorded_effects: Vec<String> = handler
        .effects
        .iter()
        .filter(|effect| effect.args.no_ledger.is_none())
        .map(Effect::name)
        .collect();
    if !recorded_effects.is_empty() {
        builder.extend(quote!(.effects(&[#(#recorded_effects),*])));
    }
    for effect in &handler.effects {
        if effect.args.via.is_some() && effect.args.call.is_some() {
            let provider = constant(effect);
            builder.extend(quote!(.calls_for(#provider.longest_call())));
        }
    }

    if args.has("coalesce") {
        if let Some(isolation) = &args.isolation {
            let isolation = isolation.to_string();
            builder.extend(quote!(.group_isolation(#isolation)));
        }
        if args.has("allow_pool") {
            builder.extend(quote!(.coalesce_with_pool()));
        }
    }

    // Add the description of the keys and the body, which startup compares with the previous deploy's.
    builder.extend(declaration(handler, args, runtime));

    let settings = args
        .texts
        .iter()
        .filter(|(name, _)| !["key", "consumer", "crate"].contains(name));
    let settings: Vec<_> = settings.map(|(name, value)| quote!((#name, #value))).collect();
    if !settings.is_empty() {
        builder.extend(quote!(.arguments(&[#(#settings),*])));
    }
    quote!(#private::register!(#builder);)
}

/// Generates the static with which the runtime notices that two handlers of one consumer are called. Returns `None` after
/// an error in the arguments.
pub(super) fn site(handler: &Handler, args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    let private = runtime.path();
    let consumer = args.consumer.as_ref()?;
    let name = handler.item.sig.ident.unraw().to_string();
    Some(quote!(#private::site!(#consumer, #name)))
}

/// Generates the constant with which a delivery knows its handler's `timeout` and `backoff`. Returns `None` if the
/// handler has neither.
pub(super) fn settings(handler: &Handler, args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    if args.timeout.is_none() && args.backoff.is_none() {
        return None;
    }
    let private = runtime.path();
    let consumer = &args.consumer;
    let name = handler.item.sig.ident.unraw().to_string();
    let timeout = args.timeout.map(|_| quote!(.timeout()));
    let backoff = args.backoff.as_ref().map(backoff);
    Some(quote!(const { &#private::HandlerSettings::new(#consumer, #name) #timeout #backoff }))
}

fn backoff(backoff: &Backoff) -> TokenStream {
    let first = Literal::u128_unsuffixed(backoff.first.as_millis());
    let longest = Literal::u128_unsuffixed(backoff.longest.as_millis());
    quote!(.backoff_ms(#first, #longest))
}

/// Generates the builder calls that add the handler's normal form and its effects' providers, which startup compares
/// with the database's record.
fn declaration(handler: &Handler, args: &Args, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let (names, values): (Vec<_>, Vec<_>) = normal_form::parts(handler, args).into_iter().unzip();
    let mut calls = quote!(.normal_form(&[#((#names, #values)),*]));
    if !handler.effects.is_empty() {
        let effects = handler.effects.iter().map(|effect| {
            let name = effect.name();
            let provider_name = normal_form::provider(effect);
            let provider = constant(effect);
            let has_ledger = effect.args.no_ledger.is_none();
            quote!(#private::EffectFacts::new(#name, #provider_name, #provider.window(), #has_ledger))
        });
        calls.extend(quote!(.effect_facts(const { &[#(#effects),*] })));
    }
    calls
}

/// Generates the value of `retain` or a similar argument as the runtime's `Retain`.
fn kept(window: &Window, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    milliseconds(window).map_or_else(
        || quote!(#private::Retain::Forever),
        |millis| quote!(#private::Retain::for_ms(#millis)),
    )
}

fn milliseconds(window: &Window) -> Option<Literal> {
    let millis = window.length?.as_millis();
    Some(Literal::u128_unsuffixed(millis))
}
