//! Prints the code that encodes the keys, versions and times of messages.

use proc_macro2::{Ident, Literal, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{Expr, ExprTuple};

use crate::args::{Args, InFlight};
use crate::check::batch::Batch;
use crate::render::runtime_path::{RuntimePath, own};

/// Generates the statement that encodes one message's keys and the other arguments. It runs before a connection is
/// taken.
pub(super) fn one(args: &Args, key: &Expr, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let message = own("message");
    let consumer = &args.consumer;
    let delivery = if let Some(business_key) = &args.business_key {
        let key = encoded("optional_key", "part", key, runtime);
        let business_key = encoded("key", "part", business_key, runtime);
        quote!(#private::Delivery::with_business_key(#consumer, #key, #business_key))
    } else {
        let key = encoded("key", "part", key, runtime);
        quote!(#private::Delivery::of(#consumer, #key))
    };

    let mut calls = TokenStream::new();
    calls.extend(fingerprint(args, runtime));
    if let Some(version) = &args.version {
        let version = call("version", version, runtime);
        calls.extend(quote!(.version(#version)));
    }
    if let Some(first_version) = &args.gapless {
        calls.extend(quote!(.gapless_from(#first_version)));
    }
    calls.extend(time(args, runtime));
    if args.has("replay") {
        calls.extend(quote!(.replaying()));
    }
    if args.has("attempts") {
        calls.extend(quote!(.with_letters()));
    }
    calls.extend(options(args, runtime));

    quote!(let #message = #delivery #calls;)
}

/// Generates the statements that encode the key and the other arguments of each message in a batch.
pub(super) fn batch(args: &Args, key: &Expr, batch: &Batch, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let message = own("messages");
    let consumer = &args.consumer;
    let key = encoded("key", "part", key, runtime);
    let fingerprint = fingerprint(args, runtime);
    let time = time(args, runtime);
    let pattern = &batch.pattern;
    let messages = located(batch);

    let mut options = options(args, runtime);
    if args.has("attempts") {
        options.extend(quote!(.with_letters()));
    }
    if !options.is_empty() {
        options = quote!(let #message = #message #options;);
    }

    let all = quote_spanned!(messages.span()=> &#messages);
    quote! {
        let mut #message = #private::Batch::of(#consumer);
        for #pattern in #all {
            #message.push(#key) #fingerprint #time;
        }
        #options
    }
}

/// Generates the hash of `coalesce`'s value, as an `Option`. Calls with the same hash are queued for the same
/// connection.
pub(super) fn lane(args: &Args, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let lane = args.lane.as_ref().map(|lane| encoded("lane", "lane", lane, runtime));
    lane.map_or_else(|| quote!(#private::None), |lane| quote!(#private::Some(#lane)))
}

/// Generates a placeholder for the message after an error in the arguments. The code never runs, and only has to
/// type-check.
pub(super) fn unknown(is_batch: bool, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    if is_batch {
        let messages = own("messages");
        return quote!(let #messages = #private::Batch::of("unknown"););
    }
    let message = own("message");
    quote!(let #message = #private::Delivery::of("unknown", #private::key("unknown"));)
}

/// Returns the name of the parameter that holds a batch, with the span of its type, so that rustc shows type errors
/// there.
pub(super) fn located(batch: &Batch) -> Ident {
    let mut messages = batch.messages.ident.clone();
    messages.set_span(batch.ty.span().resolved_at(messages.span()));
    messages
}

fn fingerprint(args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    let fingerprint = args.fingerprint.as_ref()?;
    let content = encoded("fingerprint", "content", fingerprint, runtime);
    Some(quote!(.fingerprint(#content)))
}

fn time(args: &Args, runtime: &RuntimePath) -> Option<TokenStream> {
    let time = call("time", &args.time.as_ref()?.expression, runtime);
    Some(quote!(.time(#time)))
}

/// Generates the builder calls that a single message and a batch have in common.
fn options(args: &Args, runtime: &RuntimePath) -> TokenStream {
    let private = runtime.path();
    let in_flight = args.in_flight.as_ref().and_then(|in_flight| match in_flight {
        InFlight::Wait => None,
        InFlight::Fail => Some(quote!(.in_flight(#private::InFlight::Fail))),
        InFlight::Within(time) => {
            let millis = Literal::u128_unsuffixed(time.as_millis());
            Some(quote!(.in_flight(#private::InFlight::within_ms(#millis))))
        }
    });
    let isolation = args.isolation.iter();
    let mut calls = quote!(#in_flight #(.isolation(#private::Isolation::#isolation))*);
    if args.has("from_plain") {
        calls.extend(quote!(.from_plain()));
    }
    calls
}

/// Generates the call that encodes an expression: `key(&event.id)`, or `key(&(part(&event.source), part(&event.id)))`
/// for a tuple. `function` and `part` name those two runtime functions. The spans make rustc show type errors on the
/// expression.
fn encoded(function: &str, part: &str, expression: &Expr, runtime: &RuntimePath) -> TokenStream {
    match bare(expression) {
        Expr::Tuple(tuple) => {
            let parts = parts(part, tuple, runtime);
            call_with(function, &quote_spanned!(tuple.span()=> &#parts), tuple.span(), runtime)
        }
        other => call(function, other, runtime),
    }
}

/// Borrows the parts of a tuple one by one, because building the tuple would move them out of the message.
fn parts(function: &str, tuple: &ExprTuple, runtime: &RuntimePath) -> TokenStream {
    let parts = tuple.elems.iter().map(|part| match bare(part) {
        Expr::Tuple(tuple) => parts(function, tuple, runtime),
        _ => call(function, part, runtime),
    });
    quote_spanned!(tuple.span()=> (#(#parts,)*))
}

fn call(function: &str, argument: &Expr, runtime: &RuntimePath) -> TokenStream {
    call_with(function, &borrow(argument), argument.span(), runtime)
}

fn call_with(function: &str, argument: &TokenStream, span: Span, runtime: &RuntimePath) -> TokenStream {
    let function = runtime.function_at(function, span);
    quote_spanned!(span=> #function(#argument))
}

/// The expression without its parentheses.
fn bare(expression: &Expr) -> &Expr {
    match expression {
        Expr::Paren(paren) => bare(&paren.expr),
        Expr::Group(group) => bare(&group.expr),
        _ => expression,
    }
}

/// Generates `&expression`, with parentheses only where precedence may need them.
pub(super) fn borrow(expression: &Expr) -> TokenStream {
    let expression = bare(expression);
    match expression {
        Expr::Path(_)
        | Expr::Field(_)
        | Expr::MethodCall(_)
        | Expr::Call(_)
        | Expr::Index(_)
        | Expr::Macro(_)
        | Expr::Lit(_) => {
            quote_spanned!(expression.span()=> &#expression)
        }
        _ => quote_spanned!(expression.span()=> &(#expression)),
    }
}
