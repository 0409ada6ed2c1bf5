//! Generates the code that replaces an `#[idempotent]` function.

use proc_macro2::{Delimiter, Group, Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{AttrStyle, Attribute, FnArg, ItemFn, ReturnType, Type, parse_quote};

use crate::args::{Args, ArgumentSpans};
use crate::check::batch::Batch;
use crate::check::captures;
use crate::check::isolation::late_levels;
use crate::check::variables::{self, Variable};
use crate::handler::{Handler, Transaction};
use crate::types;

pub(crate) mod async_trait;
mod body;
mod consumer;
mod effects;
mod ending;
mod instrument;
mod lifetimes;
mod message;
mod parameters;
mod pools;
mod probes;
mod register;
mod returns;
mod run;
pub(crate) mod runtime_path;
mod signature;

use crate::render::run::RunPrinter;
use crate::render::runtime_path::{RuntimePath, own};

/// Everything that is needed to print the code for one handler's delivery.
struct DeliveryPrinter<'a> {
    item: &'a ItemFn,
    transaction: &'a Transaction,
    /// What the handler returns.
    result: &'a Type,
    args: &'a Args,
    batch: Option<&'a Batch>,
    handler: &'a Handler,
    runtime: RuntimePath,
}

/// Generates the expanded handler. `async fn f(tx: &mut C, ..) -> Result<T, E> { body }` becomes
/// `async fn f(tx: impl Source<..>, ..) -> Result<Outcome<T>, E>` around the body, as `expansion.md` shows.
pub(crate) fn handler(handler: &Handler, transaction: &Transaction, args: &Args, batch: Option<&Batch>) -> TokenStream {
    // The caller no longer passes the transaction, so remove the lifetimes that only that parameter uses.
    let item = &lifetimes::remove_for_parameter(&handler.item, transaction.index);
    let attrs = attributes(handler, transaction, args);
    let unit = Type::Verbatim(quote!(()));
    let result = match &item.sig.output {
        ReturnType::Type(_, result) => result,
        ReturnType::Default => &unit,
    };

    let delivery = DeliveryPrinter {
        item,
        transaction,
        result,
        args,
        batch,
        handler,
        runtime: RuntimePath::new(args.root.clone()),
    };
    let runtime = &delivery.runtime;

    let vis = &item.vis;
    let mut outer = signature::outer(item.sig.clone(), handler, transaction, args, batch, runtime);
    let variables = delivery.variables(handler.parameters());
    if variables.iter().any(|variable| variable.name == "self") {
        parameters::make_self_mutable(&mut outer);
    }
    let rebindings = parameters::rebindings(variables);

    let consumer = consumer::constant(args, runtime);

    // `register` adds the handler to the program's list of handlers. `proofs` are compile-time assertions that no
    // effect (a call to an external API) can act twice.
    let key = args.key.as_ref();
    let register = key.map(|key| register::call(handler, args, key, runtime));
    let proofs = handler
        .effects
        .iter()
        .map(|effect| effects::proof(effect, args, runtime));

    // The generated variable `failed` converts idem's errors to the handler's error type. `own` makes a name that
    // cannot collide with the user's.
    let failed = own("failed");
    let convert = body::about_error("failed", &TokenStream::new(), result, runtime);
    let spawn_hint = body::spawn_hint(result, runtime);

    // With `replay`, define how the result is stored. With `time`, check that the database has daily partitions.
    let codec = args.written("replay").map(|at| codec(at.span(), result, runtime));
    let by_day = args
        .written("time")
        .and_then(|at| by_day(at.span(), &transaction.ty, runtime));

    // `pools` makes rustc refuse a body that uses a pool. `steps` claims the message, runs the body, and commits.
    let pools = pools::refusals(handler, args, runtime);
    let steps = steps(&delivery);
    let publish_hint = probes::publish_hint(handler, transaction, runtime);
    let fallbacks = probes::fallbacks(args, batch, runtime);
    // `key` is only missing after an error, which leaves `isolation` out too.
    let late_levels = key.map_or_default(|_| late_levels(args, handler));
    let warnings = late_levels.into_iter().map(probes::warning);

    let mut lints = TokenStream::new();
    if types::lacks_lifetime(&transaction.ty) {
        // Allow `Transaction<DB>` without a lifetime: the library lends the transaction, so the user has no lifetime to
        // name.
        lints = quote!(#[allow(elided_lifetimes_in_paths)]);
    }

    // Keep the span of the user's braces. Lints would otherwise take the function for generated code, and skip it.
    let mut block = Group::new(
        Delimiter::Brace,
        quote! {
            #publish_hint
            #consumer
            #register
            #(#proofs)*
            let #failed = #convert;
            #codec
            #spawn_hint
            #by_day
            #rebindings
            #pools
            #fallbacks
            #(#warnings)*
            #steps
        },
    );
    block.set_span(item.block.brace_token.span.join());
    if let Some(async_trait) = &handler.async_trait {
        let method = async_trait::method(async_trait, outer, &block.into_token_stream());
        return quote!(#(#attrs)* #lints #vis #method);
    }
    quote!(#(#attrs)* #lints #vis #outer #block)
}

/// Returns the attributes of the expanded function.
fn attributes(handler: &Handler, transaction: &Transaction, args: &Args) -> Vec<Attribute> {
    // Callers do not pass an effect's parameter, and with `pool`, they pass nothing for the transaction.
    let name = signature::source_name(transaction);
    let effects = handler.effects.iter();
    let bindings = effects.flat_map(|effect| types::bindings(&effect.parameter.pat));
    let mut removed: Vec<&Ident> = bindings.map(|binding| &binding.ident).collect();
    let mut source = Some(&name);
    if args.has("pool") {
        removed.extend(source.take());
    }

    let mut attrs = handler.item.attrs.clone();
    for attribute in &mut attrs {
        // syn also lists the inner attributes (`#![..]`) here. Print them as outer ones, since they now precede the
        // function.
        attribute.style = AttrStyle::Outer;
        instrument::fit(attribute, source, &removed);
    }
    attrs
}

/// Generates the statements that encode the message's key, run the delivery, and return the outcome.
fn steps(delivery: &DeliveryPrinter<'_>) -> TokenStream {
    let args = delivery.args;
    let runtime = &delivery.runtime;

    // Encode the key. It is only missing after an error in the arguments, and a placeholder then takes its place.
    let message = match (&args.key, delivery.batch) {
        (Some(key), Some(batch)) => message::batch(args, &key.expression, batch, runtime),
        (Some(key), None) => message::one(args, &key.expression, runtime),
        (None, _) => message::unknown(args.has("each"), runtime),
    };

    // In the generated code, `runs` tracks the delivery and `ended` holds its result. `outcome` names the method that
    // converts that result to the handler's return type.
    let runs = own("runs");
    let ended = own("ended");
    let outcome = match args.written("keep_type") {
        Some(at) => quote_spanned!(at.span()=> without_outcome),
        None if args.has("each") => quote!(outcome_of_batch),
        None => quote!(outcome),
    };

    // A delivery has several steps if effects precede the body, or if the body may run again. `count` then records a
    // failed attempt.
    let deliver = if delivery.is_in_steps() {
        delivery.in_steps()
    } else {
        delivery.once()
    };
    let count = delivery.count();

    // After an error in the arguments, do not add one about a value under `keep_type`, since that flag may have to go.
    let mut result = quote!(#ended.#outcome());
    if args.key.is_none() && args.has("keep_type") {
        let private = runtime.path();
        result = quote!(let _ = #ended.outcome(); #private::returns());
    }
    quote! {
        #message
        #deliver
        #count
        #runs.end().await;
        #result
    }
}

/// Generates the codec with which `replay` stores the handler's value. Its spans make rustc report a missing feature on
/// `replay`, and a type that cannot be serialized on that type.
fn codec(span: Span, result: &Type, runtime: &RuntimePath) -> TokenStream {
    let codec = own("codec");
    let private = runtime.at(span);
    let value = body::value_type(result, runtime);
    let call = quote_spanned!(span=> #private::replay::<#value>());
    quote!(let #codec = #private::Some(#call);)
}

/// Generates a compile-time check that the database supports `time`, whose daily partitions need PostgreSQL. rustc
/// reports a failure on `time`. Returns `None` if the transaction's type already names PostgreSQL.
fn by_day(span: Span, transaction: &Type, runtime: &RuntimePath) -> Option<TokenStream> {
    if types::database(transaction) == Some("Postgres") {
        return None;
    }
    let database = signature::database(transaction, span, runtime);
    let private = runtime.at(span);
    Some(quote_spanned!(span=> #private::by_day::<#database>();))
}

impl DeliveryPrinter<'_> {
    /// Returns the variables of these parameters that the body's block borrows with `&mut`. A body that may run again only
    /// reads them.
    fn variables<'p>(&self, parameters: impl IntoIterator<Item = &'p FnArg>) -> Vec<Variable> {
        if self.runs_again().is_some() {
            return Vec::new();
        }
        let borrowed = captures::capture(self.handler, self.args).variables;
        let used = |parameter| variables::used(parameter, &self.item.block);
        let mut variables: Vec<Variable> = parameters.into_iter().flat_map(used).collect();
        variables.retain(|variable| borrowed.iter().any(|other| other.name == variable.name));
        variables
    }

    /// Returns the spans of `retries` or `coalesce`, which let the body run again, or `None` if it runs only once.
    fn runs_again(&self) -> Option<ArgumentSpans> {
        if let Some(retries) = &self.args.retries {
            return Some(retries.spans);
        }
        let span = self.args.written("coalesce")?.span();
        Some(ArgumentSpans { start: span, end: span })
    }

    /// Whether the delivery has more than one step, because effects precede the body, or the body may run again.
    fn is_in_steps(&self) -> bool {
        self.args.has("retries") || self.args.has("coalesce") || !self.handler.effects.is_empty()
    }

    /// Whether the expansion needs the code that counts attempts although the handler has no `attempts`. A service
    /// gives such handlers a default limit. It can only call a function whose first parameter is the transaction, and
    /// whose other parameters are owned.
    fn may_be_asked_to_count(&self) -> bool {
        let is_owned = |input: &FnArg| matches!(input, FnArg::Typed(typed) if !matches!(*typed.ty, Type::Reference(_)));
        let has_obstacle = ["attempts", "pool", "time"].into_iter().any(|name| self.args.has(name));
        !has_obstacle
            && self.transaction.index == 0
            && self.item.sig.inputs.iter().skip(1).all(is_owned)
            && !body::error_borrows(self.result)
    }

    /// Generates the statement that records how the attempt ended. Returns `None` if this handler's attempts are never
    /// counted.
    ///
    /// In the generated code, `runs` tracks the delivery, `ended` holds its result, and `view` lets the runtime examine
    /// the handler's error.
    fn count(&self) -> Option<TokenStream> {
        let runs = own("runs");
        let ended = own("ended");
        let view = own("view");
        let message = self.message();

        // With `attempts`, every delivery is counted.
        if self.args.has("attempts") {
            let view = body::about_error("view", &quote!(, _), self.result, &self.runtime);
            return Some(quote!(let #ended = #runs.count(&#message, #ended, #view).await;));
        }

        // Without it, a service may still ask for counting at run time, if it can call this handler. `view` is then
        // `Some`.
        if !self.may_be_asked_to_count() {
            return None;
        }
        let private = self.runtime.path();
        Some(quote! {
            let #ended = match #view {
                #private::Some(#view) => #runs.count(&#message, #ended, #view).await,
                #private::None => #ended,
            };
        })
    }

    /// Generates a delivery that has no effects, and runs the body at most once.
    fn once(&self) -> TokenStream {
        let private = self.runtime.path();
        let ended = own("ended");
        let (new_runs, source) = self.runs_and_source();
        let run = self.run(&quote!(#private::Some(#source)));
        quote! {
            #new_runs
            let #ended = #run;
        }
    }

    /// Generates a delivery that resolves its effects, and then runs the body, in a loop if it may run again. The
    /// caller's source of connections is kept in an `Option`, from which the first step takes it.
    fn in_steps(&self) -> TokenStream {
        let private = self.runtime.path();
        let source = own("source");
        let ended = own("ended");

        // Start with one run of the body, which the rest of this function wraps. `new_runs` and `new_retries` are the
        // statements that create the variables which track the runs and the retries.
        let (new_runs, first) = self.runs_and_source();
        let mut steps = self.run(&quote!(#source.take()));
        let mut new_retries = None;
        if let Some(retries) = &self.args.retries {
            let conflicts = body::about_error("conflicts", &quote!(, _), self.result, &self.runtime);
            let name = own("retries");
            let number = &retries.number;
            new_retries = Some(quote!(let mut #name = #private::Retries::new(#number, #conflicts);));
        }

        let all = &self.handler.effects;
        // With `retries` or `coalesce`, put that run in a loop.
        if let Some(spans) = self.runs_again() {
            steps = self.again(&steps, spans);
            let kept = effects::mutable_results(all, self.args, &self.runtime).before_runs;
            if !kept.is_empty() {
                steps = quote!({ #kept #steps });
            }
            // The body may run again, so add a compile-time check that it moves no parameter. Leave the check out for a
            // batch: its body gets the messages in a new variable with the parameter's name, which it may move.
            let probes = pools::reusable(self.handler, all, &self.item.block, &self.runtime);
            if self.batch.is_none()
                && let Some(probes) = probes
            {
                steps = quote!({ #probes #steps });
            }
        }

        // The code for each `#[effect]` wraps the code that runs after it, so build it from the last effect to the
        // first.
        for effect in all.iter().rev() {
            let rebindings = parameters::rebindings(self.variables([&FnArg::Typed(effect.parameter.clone())]));
            if !rebindings.is_empty() {
                steps = quote!({ #rebindings #steps });
            }
            steps = effects::before(&steps, effect, all, self.transaction, &self.codec(), &self.runtime);
            if let Some(read) = &effect.args.read {
                // The query in `read` may run again too, so add the same check for it.
                let earlier = all.split_at(effect.place).0;
                let read = parse_quote!({ #read });
                let probes = pools::reusable(self.handler, earlier, &read, &self.runtime);
                steps = quote!({ #probes #steps });
            }
        }

        quote! {
            #new_retries
            #new_runs
            let mut #source = #private::Some(#first);
            let #ended = #steps;
        }
    }

    /// Wraps one run of the body in a loop, which ends when the result is final. The loop has the spans of `retries` or
    /// `coalesce`, so rustc shows an error about a consumed parameter on that argument.
    fn again(&self, run: &TokenStream, spans: ArgumentSpans) -> TokenStream {
        let private = self.runtime.path();
        let runs = own("runs");
        let retries = own("retries");
        let ended = own("ended");

        // Generates code that runs `next` only if `check` returns `Some`, which means that the result is final.
        // Otherwise the generated loop runs the body again.
        let unless_again = |next: TokenStream, check: TokenStream| quote!(if let #private::Some(#ended) = #check(#ended).await { #next });

        // Build the checks from the inside out. The generated code first waits for the shared transaction of `coalesce`
        // to end (`confirm`), then decides on a retry (`over`), and then leaves the loop.
        let mut if_final = quote!(break #ended;);
        if self.args.retries.is_some() {
            if_final = unless_again(if_final, quote!(#retries.over));
        }
        if self.args.has("coalesce") {
            if_final = unless_again(if_final, quote!(#runs.confirm));
        }

        let mut run_again = Group::new(Delimiter::Brace, quote!(let #ended = #run; #if_final));
        run_again.set_span(spans.end);
        quote_spanned!(spans.start=> loop #run_again)
    }

    /// Returns the name of the variable that holds the encoded message or batch.
    fn message(&self) -> Ident {
        own(if self.args.has("each") { "messages" } else { "message" })
    }

    /// Generates the call that turns the encoded message or batch into a request.
    fn request(&self) -> TokenStream {
        let private = self.runtime.path();
        let message = self.message();
        if self.args.has("each") {
            quote!(#private::messages(&#message))
        } else {
            quote!(#private::message(&#message))
        }
    }

    /// Generates the codec for the handler's value: the variable `codec` with `replay`, and otherwise `None`.
    fn codec(&self) -> TokenStream {
        let private = self.runtime.path();
        if self.args.has("replay") {
            own("codec").into_token_stream()
        } else {
            quote!(#private::None)
        }
    }

    /// Returns the statements that create `runs`, which tracks the delivery across runs of the body, and then the
    /// expression for the source of its first connection.
    fn runs_and_source(&self) -> (TokenStream, TokenStream) {
        let private = self.runtime.path();
        let ty = lifetimes::replaced(&self.transaction.ty, "'static");
        let runs = own("runs");
        let pool = own("pool");
        let counted = own("source");

        let mut statements = TokenStream::new();
        let name = signature::source_name(self.transaction);
        let mut source = name.to_token_stream();
        // Clone the pool, so that the parameter which holds it is not borrowed while the body runs.
        if self.args.has("pool") {
            let cloned = self.cloned_pool();
            statements.extend(quote!(let #pool = #cloned;));
            source = quote!(&#pool);
        } else if name.to_string().starts_with('_') {
            // The user has marked the parameter as unused, and cannot help that the expansion uses it.
            let given = own("given");
            statements.extend(quote!(#[allow(clippy::used_underscore_binding)] let #given = #name;));
            source = given.into_token_stream();
        }

        // Create `runs`. With `coalesce`, tell it the consumer and the lane, which choose the transaction to share.
        statements.extend(quote!(let mut #runs = #private::Runs::of::<#ty>();));
        if let Some(site) = register::site(self.handler, self.args, &self.runtime) {
            statements.extend(quote!(#runs.called_at(#site);));
        }
        if self.args.has("coalesce") {
            let consumer = &self.args.consumer;
            let lane = message::lane(self.args, &self.runtime);
            statements.extend(quote!(#runs.coalesce(#consumer, #lane);));
        }
        if let Some(settings) = register::settings(self.handler, self.args, &self.runtime) {
            statements.extend(quote!(#runs.settings(#settings);));
        }

        // With the argument `received`, attach the message as it was received, which a dead letter would store.
        if let Some(received) = &self.args.received {
            let private = self.runtime.at(received.span());
            let received = message::borrow(received);
            source = quote!(#private::Received::on(#received, #source));
        }

        // Make the delivery count its attempts: always with `attempts`, and otherwise only if the service that calls
        // the handler asks for it at run time. `view` is `Some` in that case.
        if let Some(attempts) = &self.args.attempts {
            statements.extend(quote!(let #counted = #runs.counting(#source, #attempts);));
            source = counted.into_token_stream();
        } else if self.may_be_asked_to_count() {
            let view = own("view");
            let failed = own("failed");
            let message = self.message();
            statements.extend(quote! {
                let #view = #runs.counting_if_asked(&#source, #private::viewer(#failed).view());
                let #message = #message.with_letters_if(#view.is_some());
            });
        }

        (statements, source)
    }

    /// Generates one run of the body as an expression.
    fn run(&self, source: &TokenStream) -> TokenStream {
        let private = self.runtime.path();
        let runs = own("runs");
        let failed = own("failed");
        let ended = own("ended");
        let delivery = own("delivery");
        let request = self.request();
        let codec = self.codec();

        // In a batch, rebind the parameter to the messages that are not duplicates.
        let fresh = self.batch.map(|batch| {
            let pattern = &batch.messages;
            let messages = message::located(batch);
            let mut variables = self.variables(self.handler.parameters());
            variables.retain(|variable| variable.name == pattern.ident);
            let rebinding = parameters::rebindings(variables);
            quote!(let #pattern = #delivery.fresh(#messages); #rebinding)
        });
        let clones = effects::mutable_results(&self.handler.effects, self.args, &self.runtime).in_each_run;

        let printer = RunPrinter {
            block: &self.item.block,
            transaction: self.transaction,
            result: self.result,
            runtime: &self.runtime,
        };
        let run = if self.args.has("coalesce") {
            printer.in_group()
        } else if self.runs_again().is_some() {
            printer.repeatable()
        } else {
            printer.once(&captures::capture(self.handler, self.args))
        };

        // `begin` takes a connection, begins a transaction, and claims the message. It returns `Err` with the final result
        // if the body must not run, and otherwise a `delivery` that holds the open transaction.
        quote! {
            match #runs.begin(#source, #request, #failed, #codec).await {
                #private::Err(#ended) => #ended,
                #private::Ok(mut #delivery) => {
                    #fresh
                    #clones
                    #run
                }
            }
        }
    }

    /// Generates a clone of the argument `pool`. If that was invalid, generates a placeholder that only has to
    /// type-check.
    fn cloned_pool(&self) -> TokenStream {
        let pool = self.args.pool.as_ref();
        let span = pool.map_or_else(Span::call_site, Spanned::span);
        let private = self.runtime.at(span);
        let borrowed = pool.map_or_else(|| quote!(#private::returns()), message::borrow);
        let ty = &self.transaction.ty;
        let database = signature::database(ty, ty.span(), &self.runtime);
        quote_spanned!(span=> #private::pool::<#database>(#borrowed))
    }
}
