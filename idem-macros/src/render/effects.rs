//! Prints the code that resolves effects before the transaction begins.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::Expr;
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::check::effects::uses;
use crate::handler::Effect;
use crate::render::message::borrow;
use crate::render::runtime_path::{RuntimePath, own};

/// `match runs.effect(..).await { Ok(charge) => rest, Err(ended) => ended }`
pub(super) fn before(
    rest: &TokenStream,
    effect: &Effect,
    all: &[Effect],
    codec: &TokenStream,
    runtime: &RuntimePath,
) -> TokenStream {
    let (private, args, name) = (runtime.path(), &effect.args, effect.name());
    let (pattern, ty, provider) = (&effect.parameter.pat, &effect.parameter.ty, constant(effect));
    let [runs, source, message, failed, ended, built] =
        ["runs", "source", "message", "failed", "ended", "effect"].map(own);
    let [answer, sent, called, stored, receive] = ["answer", "sent", "called", "stored", "receive"].map(own);
    let at_type = runtime.at(ty.span());
    let parameter = quote_spanned!(ty.span()=> #at_type::answers::parameter::<#ty, _>(&#answer).stored());
    let (span, request) = args
        .request
        .as_ref()
        .map_or((Span::call_site(), quote!(&())), |it| (it.span(), borrow(it)));
    let at_request = runtime.at(span);
    let [lent, present] = ["lent", "present"].map(|name| Ident::new(name, Span::mixed_site().located_at(span)));
    let with_codec = quote_spanned!(span=> #at_request::effects::request(#at_request::effects::Lent(#lent).value()));
    let given: &[&str] = if args.request.is_some() {
        &["key", "request"]
    } else {
        &["key"]
    };
    let call = args.call.as_ref().map(|call| closure("called", call, given, runtime));
    let find = args.find.iter().map(|find| closure("found", find, &["key"], runtime));
    let ledger = args.no_ledger.as_ref().map(|_| quote!(.without_ledger()));
    let names = all.iter().map(Effect::name);
    quote! {{
        use #private::effects::Plain as _;
        let #answer = #private::answers::answer();
        let #lent = #request;
        let #present = #with_codec;
        let #built = match #private::answers::calling(#present, #call) {
            (#sent, #called) => {
                let (#stored, #receive) = #parameter;
                let #built = #private::effects::Effect::with_codecs(#name, #provider, #stored, #sent, #called);
                #receive(#built.among(&[#(#names),*]) #(.find(#find))* #ledger)
            }
        };
        let #built = #runs.effect(#source.take(), &#message, #failed, #codec, #built).await;
        match #built {
            #private::Err(#ended) => #ended,
            #private::Ok(#pattern) => #rest,
        }
    }}
}

/// `|call| async { let key = &call.key; expression.await }`, which owns the call and borrows the parameters.
fn closure(method: &str, expression: &Expr, given: &[&str], runtime: &RuntimePath) -> TokenStream {
    let (span, call, future) = (expression.span(), own("call"), own("future"));
    let present = own("present");
    let given = given.iter().filter(|name| uses(expression, name)).map(|&name| {
        let local = Ident::new(name, span);
        if name == "request" {
            quote!(let #local = #call.request_or(#present.1);)
        } else {
            quote!(let #local = &#call.#local;)
        }
    });
    let [inferred, awaited] = ["answer", "future"].map(|name| Ident::new(name, Span::mixed_site().located_at(span)));
    let (private, method) = (runtime.at(span), Ident::new(method, span));
    let answer = quote_spanned!(span=> #private::answers::returned(&#inferred, #awaited.await).#method());
    // The `match` keeps temporaries such as `&key.uuid()` alive during the call, and the `let` drops them before `call`.
    let answered = own("answered");
    quote! {
        |#call| async {
            let #call = { #call };
            #(#given)*
            let #answered = match #expression { #future => #answer };
            #answered
        }
    }
}

/// The provider as a constant, whose evaluation fails on the token at fault if the effect would not be safe.
pub(super) fn proof(effect: &Effect, args: &Args, runtime: &RuntimePath) -> TokenStream {
    let (Some(via), Some(call)) = (&effect.args.via, &effect.args.call) else {
        return TokenStream::new();
    };
    let (private, provider, name) = (runtime.path(), constant(effect), effect.name());
    let mut checks = vec![(
        via.span(),
        quote!(#provider.leaves_time()),
        "the provider leaves no time for a call; its timeout, its lease, and its window less the margin must not be zero".to_owned(),
    )];
    if !uses(call, "key") {
        let text = "a keyed provider is called again after a crash, but this call does not send the key, so it would act twice; pass `key`, or declare `Provider::once()`";
        checks.push((call.span(), quote!(!#provider.is_keyed()), text.to_owned()));
    }
    if let Some(window) = &args.redelivery {
        let (length, text) = (window.length.unwrap_or_default().as_millis(), window.value.value());
        if let Some(at) = &effect.args.no_ledger {
            let text = format!(
                "the broker may redeliver for {text}, and the provider does not remember keys that long, with its margin and timeout to spare, so `{name}` could happen twice; leave `no_ledger` out"
            );
            checks.push((at.span(), quote!(#provider.outlasts(#length)), text));
        } else if effect.args.find.is_none() {
            let text = format!(
                "the broker may redeliver for {text}, but the provider forgets a key sooner, so a late redelivery cannot tell whether `{name}` happened; add `find = \"stripe.find(key)\"`, or shorten `redelivery`"
            );
            checks.push((via.span(), quote!(!#provider.forgets_within(#length)), text));
        }
    }
    let checks = checks.into_iter().map(|(span, holds, text)| {
        let private = runtime.at(span);
        quote_spanned!(span=> #private::effects::assert!(#holds, "{}", #text);)
    });
    quote! {
        const #provider: #private::effects::Provider = #via;
        const _: () = { #(#checks)* };
    }
}

pub(super) fn constant(effect: &Effect) -> Ident {
    own(&format!("__IDEM_PROVIDER_{}", effect.place))
}
