//! Prints the registration of a handler.

use proc_macro2::{Ident, Literal, Span, TokenStream};
use quote::quote;
use syn::ext::IdentExt;

use crate::args::{Args, Window, Written};
use crate::handler::{Effect, Handler};
use crate::normal_form;
use crate::render::effects::constant;
use crate::render::runtime_path::RuntimePath;

/// The call that registers a handler, with the facts that the pruner, the doctor and the record of declarations need.
pub(super) fn call(handler: &Handler, args: &Args, key: &Written, runtime: &RuntimePath) -> TokenStream {
    let name = &handler.item.sig.ident;
    let effects = &handler.effects;
    let (private, consumer) = (runtime.path(), &args.consumer);
    let (name, key) = (name.unraw().to_string(), &key.text);
    let [retain, business_retain, letter_retain] = [&args.retain, &args.business_retain, &args.letter_retain]
        .map(|window| window.iter().map(|window| kept(window, runtime)));
    let redelivery = args.redelivery.iter().filter_map(milliseconds);
    let [business_key, version, each, coalesce] = ["business_key", "version", "each", "coalesce"].map(|argument| {
        let said = Ident::new(argument, Span::call_site());
        args.has(argument).then(|| quote!(.#said()))
    });
    let declared = effects
        .iter()
        .filter(|effect| effect.args.via.is_some() && effect.args.call.is_some());
    let providers = declared.map(constant);
    let effects: Vec<String> = effects
        .iter()
        .filter(|effect| effect.args.no_ledger.is_none())
        .map(Effect::name)
        .collect();
    let effects = (!effects.is_empty()).then(|| quote!(.effects(&[#(#effects),*])));
    let gapless = args.has("gapless").then(|| quote!(.gapless()));
    let isolation = args
        .isolation
        .iter()
        .filter(|_| args.has("coalesce"))
        .map(Ident::to_string);
    let pool = (args.has("coalesce") && args.has("allow_pool")).then(|| quote!(.coalesce_with_pool()));
    let attempts = args.attempts.iter();
    let time = args.time.iter().map(|time| &time.text);
    let declaration = declaration(handler, args, runtime);
    quote! {
        #private::register!(
            #private::Handler::new(#consumer, #name, #key)
                #(.retain(#retain))* #(.redelivery_ms(#redelivery))* #business_key
                #(.business_retain(#business_retain))* #version #gapless #each #coalesce #(.time(#time))*
                #(.attempts(#attempts))* #(.letter_retain(#letter_retain))* #effects
                #(.calls_for(#providers.longest_call()))* #(.group_isolation(#isolation))* #pool
                #declaration
        );
    }
}

/// The calls that add the handler's normal form, and the providers of its effects.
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

/// How long claims are kept.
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
