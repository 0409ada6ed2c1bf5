//! Generates the code that calls a handler's effects (external APIs), or loads their recorded results, before the
//! transaction begins.

use proc_macro2::{Ident, Span, TokenStream};
use quote::{quote, quote_spanned};
use syn::Expr;
use syn::ext::IdentExt as _;
use syn::spanned::Spanned as _;

use crate::args::Args;
use crate::args::effect::EffectArgs;
use crate::check::effects::uses;
use crate::handler::{Effect, Transaction};
use crate::render::message::borrow;
use crate::render::runtime_path::{RuntimePath, own, own_at};
use crate::render::signature;
use crate::types::bindings;

/// Generates the code that resolves one effect and then runs `rest`, in the shape `match runs.effect(..).await {
/// Ok(charge) => rest, Err(ended) => ended }`.
///
/// An effect is a call to an external API, whose result becomes a parameter of the body. `all` has all effects of the
/// handler, and `codec` stores the handler's own result under `replay`.
pub(super) fn before(
    rest: &TokenStream,
    effect: &Effect,
    all: &[Effect],
    transaction: &Transaction,
    codec: &TokenStream,
    runtime: &RuntimePath,
) -> TokenStream {
    let private = runtime.path();
    let args = &effect.args;
    let name = effect.name();
    let pattern = &effect.parameter.pat;
    let ty = &effect.parameter.ty;
    let provider = constant(effect);

    // Name the variables of the generated code. `runs` to `ended` belong to the surrounding delivery. `sent` is the
    // request, `called` is the closure that makes the call, `stored` is the codec for its result, and `built` holds the
    // runtime's `Effect`, and later its outcome.
    let runs = own("runs");
    let source = own("source");
    let message = own("message");
    let failed = own("failed");
    let ended = own("ended");
    let built = own("effect");
    let answer = own("answer");
    let sent = own("sent");
    let called = own("called");
    let stored = own("stored");
    let receive = own("receive");
    let at_type = runtime.at(ty.span());
    let reads = own("reads");

    // Generate the expression that yields `stored` and `receive` for the parameter's type. With `read`, that type is an
    // `Option`, because the call may be skipped.
    let method = Ident::new(if args.read.is_some() { "optional" } else { "stored" }, ty.span());
    let parameter = quote_spanned!(ty.span()=> #at_type::answers::parameter::<#ty, _>(&#answer).#method());

    // Generate the statements that prepare the request: the query in `read`, or else the value of `request`. They leave
    // it in the variable `present`.
    let RequestCode {
        variable: present,
        statements: request,
    } = match &args.read {
        Some(expression) => read(expression, transaction, runtime),
        None => request(args.request.as_ref(), runtime),
    };
    let arguments = quote!(#source.take(), &#message, #failed, #codec, #built);

    // The generated function `receive` converts the effect's value to the parameter's declared type. Without `read`,
    // apply it to the effect before the call. With `read`, which may skip the call, apply it to the optional result
    // afterwards.
    let (bound, value, run) = if args.read.is_some() {
        let both = quote!((#receive, #built));
        (
            both.clone(),
            both,
            quote!(#runs.read_effect(#arguments, #reads).await.map(#receive)),
        )
    } else {
        (
            quote!(#built),
            quote!(#receive(#built)),
            quote!(#runs.effect(#arguments).await),
        )
    };

    // Generate the closures for `call` and `find`. The latter asks the API whether an earlier call went through.
    let call = args.call.as_ref().map(|call| closure("called", call, args, runtime));
    let find = args.find.iter().map(|find| closure("found", find, args, runtime));
    let ledger = args.no_ledger.as_ref().map(|_| quote!(.without_ledger()));
    let names = all.iter().map(Effect::name);

    quote! {{
        let #answer = #private::answers::answer();
        #request
        let #bound = match #private::answers::calling(#present, #call) {
            (#sent, #called) => {
                let (#stored, #receive) = #parameter;
                let #built = #private::effects::Effect::with_codecs(#name, #provider, #stored, #sent, #called);
                let #built = #built.among(&[#(#names),*]) #(.find(#find))* #ledger;
                #value
            }
        };
        let #built = #run;
        match #built {
            #private::Err(#ended) => #ended,
            #private::Ok(#pattern) => #rest,
        }
    }}
}

/// The code that gives each run of the body the `mut` variables of the effects' parameters as the effects left them.
#[derive(Default)]
pub(super) struct MutableResults {
    /// The statements before the first run.
    pub(super) before_runs: TokenStream,
    /// The statements at the start of each run, which shadow the variables.
    pub(super) in_each_run: TokenStream,
}

/// Generates the code for the `mut` results of a body that may run again. Each run gets a clone.
///
/// With `retries`, a result has to be `Clone`. With only `coalesce`, a handler whose result is not `Clone` runs in a
/// transaction of its own, and so only once.
pub(super) fn mutable_results(effects: &[Effect], args: &Args, runtime: &RuntimePath) -> MutableResults {
    let mut code = MutableResults::default();
    let runs = own("runs");
    for binding in effects.iter().flat_map(|effect| bindings(&effect.parameter.pat)) {
        let Some(mutability) = binding.mutability else {
            continue;
        };
        let name = &binding.ident;
        let private = runtime.at(name.span());
        if args.has("retries") {
            code.in_each_run
                .extend(quote_spanned!(name.span()=> let #mutability #name = #private::clone_for_run(&mut #name);));
        } else if args.has("coalesce") {
            let kept = own(&format!("kept_{}", name.unraw()));
            code.before_runs
                .extend(quote!(let mut #kept = #runs.keep(#private::cloner(&mut #name).find(), #name);));
            code.in_each_run
                .extend(quote!(let #mutability #name = #kept.for_run();));
        }
    }
    code
}

/// The code that prepares an effect's request.
struct RequestCode {
    /// The variable that holds the request and its codec.
    variable: Ident,
    /// The statements that define that variable.
    statements: TokenStream,
}

/// Generates the code for an effect's argument `request`, the value that is stored and sent with the call. An effect
/// without one has the request `()`. The result has the statements, and the variable that they leave the request in.
fn request(expression: Option<&Expr>, runtime: &RuntimePath) -> RequestCode {
    let (span, request) = match expression {
        Some(expression) => (expression.span(), borrow(expression)),
        None => (Span::call_site(), quote!(&())),
    };

    // Give these names the span of the user's expression, so that rustc shows an error about its type there.
    let private = runtime.path();
    let at_request = runtime.at(span);
    let lent = own_at("lent", span);
    let present = own_at("present", span);

    // The generated code borrows the request as `lent`, and pairs it with its codec as `present`.
    let with_codec = quote_spanned!(span=> #at_request::effects::request(#at_request::effects::Lent(#lent).value()));
    let statements = quote! {
        use #private::effects::Plain as _;
        let #lent = #request;
        let #present = #with_codec;
    };
    RequestCode {
        variable: present,
        statements,
    }
}

/// Generates the code for an effect's argument `read`, a query that returns the request, or `None` to skip the call.
/// The statements define `present`, which stands for the request, and `reads`, the closure that runs the query. That
/// closure borrows the handler's parameters.
fn read(expression: &Expr, transaction: &Transaction, runtime: &RuntimePath) -> RequestCode {
    let span = expression.span();
    let reads = own("reads");
    let private = runtime.at(span);
    let database = signature::database(&transaction.ty, transaction.ty.span(), runtime);
    let inferred = own_at("request", span);
    let present = own_at("present", span);
    let connection = own_at("connection", span);
    let future = own_at("future", span);

    // If the expression uses the transaction's name, bind that name to the read-only connection.
    let name = bindings(&transaction.pattern).pop().map(|name| &name.ident);
    let name = name.filter(|name| uses(expression, &name.to_string())).into_iter();

    // Build the closure from the inside out: await the user's future, wrap that in a boxed async block, and take the
    // connection as a parameter. Each piece has the span of the user's expression, where rustc then shows type errors.
    let answer = quote_spanned!(span=> #private::answers::returned(&#private::answers::answer(), #future.await).read());
    let block = quote!(async { #(let #name = { #connection };)* let #inferred = match #expression { #future => #answer }; #inferred });
    let boxed = quote_spanned!(span=> #private::answers::boxed(#block));
    let closure = quote_spanned!(span=> #private::answers::reading::<#database, _, _>(|#connection, _| #boxed));
    let stored = quote_spanned!(span=> #closure.stored::<#database>());
    let statements = quote!(let (#present, #reads) = #stored;);
    RequestCode {
        variable: present,
        statements,
    }
}

/// Generates the closure for `call` or `find`, in the shape `|call| async { let key = &call.key; expression.await }`.
/// Its future owns `call`, and borrows the handler's parameters. `method` is `called` for `call`, and `found` for
/// `find`.
fn closure(method: &str, expression: &Expr, args: &EffectArgs, runtime: &RuntimePath) -> TokenStream {
    let span = expression.span();
    let call = own("call");
    let future = own("future");

    // Generate a `let` for each variable that the attribute offers and the expression uses: `key`, and for `call`
    // possibly `request`.
    let given = if method == "called" {
        args.given_to_call()
    } else {
        &["key"]
    };
    let given = given.iter().filter(|name| uses(expression, name)).map(|&name| {
        let local = Ident::new(name, span);
        if name == "request" && args.read.is_none() {
            // Use this delivery's own request, `present.1`, unless an earlier call stored a different one.
            let present = own("present");
            quote!(let #local = #call.request_or(#present.1);)
        } else {
            quote!(let #local = &#call.#local;)
        }
    });

    // Generate the code that awaits the user's future and converts its result. It has the span of the user's
    // expression, where rustc then shows type errors.
    let inferred = own_at("answer", span);
    let awaited = own_at("future", span);
    let private = runtime.at(span);
    let method = Ident::new(method, span);
    let answer = quote_spanned!(span=> #private::answers::returned(&#inferred, #awaited.await).#method());
    // In the generated code, the `match` keeps temporaries such as `&key.uuid()` alive while the future is awaited.
    // Binding the result with `let` drops them before `call`, from which they borrow.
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

/// Generates the effect's provider as a constant, with compile-time assertions that the effect cannot act twice. Each
/// assertion has the span of the argument that the user would have to change.
///
/// The provider, given by `via`, describes the external API: whether it takes idempotency keys, and how long it
/// remembers them.
pub(super) fn proof(effect: &Effect, args: &Args, runtime: &RuntimePath) -> TokenStream {
    // A missing `via` or `call` has already been reported.
    let (Some(via), Some(call)) = (&effect.args.via, &effect.args.call) else {
        return TokenStream::new();
    };
    let private = runtime.path();
    let provider = constant(effect);
    let name = effect.name();

    // Each check has a span, a condition that must hold, and the error message if it does not.
    let mut checks = vec![(
        via.span(),
        quote!(#provider.leaves_time()),
        "the provider leaves no time for a call; its timeout, its lease, and its window less the margin must not be zero".to_owned(),
    )];

    if !uses(call, "key") {
        let text = "a keyed provider is called again after a crash, but this call does not send the key, so it would act twice; pass `key`, or declare `Provider::once()`";
        checks.push((call.span(), quote!(!#provider.is_keyed()), text.to_owned()));
    }

    // Compare how long the provider remembers keys with how long the broker may redeliver. With `no_ledger`, calls are
    // not recorded, so nothing else prevents a repetition. With `find`, the provider can be asked instead.
    if let Some(window) = &args.redelivery {
        let length = window.length.unwrap_or_default().as_millis();
        let text = window.value.value();
        if let Some(at) = &effect.args.no_ledger {
            let text = format!(
                "the broker may redeliver for {text}, and the provider does not remember keys that long, with its margin and timeout to spare, so `{name}` could happen twice; leave `no_ledger` out"
            );
            checks.push((at.span(), quote!(#provider.outlasts(#length)), text));
        } else if effect.args.find.is_none() {
            let text = format!(
                "the broker may redeliver for {text}, but the provider forgets a key sooner, so a late redelivery cannot tell whether `{name}` happened; add `find = \"stripe.find(key)\"`, which asks the provider"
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

/// Returns the name of the constant that holds the effect's provider.
pub(super) fn constant(effect: &Effect) -> Ident {
    own(&format!("IDEM_PROVIDER_{}", effect.place))
}
