//! Prints the expansion.

use proc_macro2::{Delimiter, Group, Ident, Span, TokenStream};
use quote::{ToTokens, quote, quote_spanned};
use syn::spanned::Spanned;
use syn::{AttrStyle, FnArg, ItemFn, ReturnType, Type, parse_quote};

use crate::args::Args;
use crate::check::batch::Batch;
use crate::handler::{Handler, Transaction};
use crate::types;

mod body;
mod effects;
mod lifetimes;
mod message;
mod pools;
mod register;
pub(crate) mod runtime_path;
mod signature;

use crate::render::runtime_path::{RuntimePath, own};

/// What the expansion is generated from.
struct Delivery<'a> {
    item: &'a ItemFn,
    transaction: &'a Transaction,
    /// What the handler returns.
    result: &'a Type,
    args: &'a Args,
    batch: Option<&'a Batch>,
    handler: &'a Handler,
    runtime: RuntimePath,
}

/// `async fn f(tx: &mut C, ..) -> Result<T, E> { body }` becomes
/// `async fn f(tx: impl Source<..>, ..) -> Result<Outcome<T>, E>` around the body, as `expansion.md` shows.
pub(crate) fn handler(handler: &Handler, transaction: &Transaction, args: &Args, batch: Option<&Batch>) -> TokenStream {
    let item = &lifetimes::without_those_of(&handler.item, transaction.index);
    let attrs = item.attrs.iter().map(|attribute| {
        // An inner attribute would be invalid in this position.
        let mut attribute = attribute.clone();
        attribute.style = AttrStyle::Outer;
        attribute
    });
    let unit = Type::Verbatim(quote!(()));
    let result = match &item.sig.output {
        ReturnType::Type(_, result) => result,
        ReturnType::Default => &unit,
    };
    let delivery = Delivery {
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
    let outer = signature::outer(item.sig.clone(), transaction, args, batch, &handler.effects, runtime);
    let key = args.key.as_ref();
    let register = key.map(|key| register::call(handler, args, key, runtime));
    let proofs = handler
        .effects
        .iter()
        .map(|effect| effects::proof(effect, args, runtime));
    let failed = own("failed");
    let convert = body::about_error("failed", &TokenStream::new(), result, runtime);
    let codec = args.written("replay").map(|at| codec(at.span(), result, runtime));
    let by_day = args
        .written("time")
        .and_then(|at| by_day(at.span(), &transaction.ty, runtime));
    let pools = pools::warnings(handler, args, runtime);
    let steps = steps(&delivery);
    let mut lints = TokenStream::new();
    if types::lacks_lifetime(&transaction.ty) {
        // The delivery chooses the lifetime, so there is nothing for the user to write.
        lints = quote!(#[allow(elided_lifetimes_in_paths)]);
    }
    quote! {
        #(#attrs)* #lints #vis #outer {
            #register
            #(#proofs)*
            let #failed = #convert;
            #codec
            #by_day
            #pools
            #steps
        }
    }
}

/// The statements that encode the message, deliver it, and return the outcome.
fn steps(delivery: &Delivery<'_>) -> TokenStream {
    let args = delivery.args;
    let runtime = &delivery.runtime;
    let message = match (&args.key, delivery.batch) {
        (Some(key), Some(batch)) => message::batch(args, &key.expression, batch, runtime),
        (Some(key), None) => message::one(args, &key.expression, runtime),
        (None, _) => message::unknown(args.has("each"), runtime),
    };
    let [runs, ended] = ["runs", "ended"].map(own);
    let outcome = match args.written("keep_type") {
        Some(at) => quote_spanned!(at.span()=> without_outcome),
        None if args.has("each") => quote!(outcome_of_batch),
        None => quote!(outcome),
    };
    let deliver = if delivery.is_in_steps() {
        delivery.in_steps()
    } else {
        delivery.once()
    };
    let count = delivery.count();
    quote! {
        #message
        #deliver
        #count
        #runs.end().await;
        #ended.#outcome()
    }
}

/// How values are stored. A missing feature of the library is reported on `replay`, and an unsuitable type on the type.
fn codec(span: Span, result: &Type, runtime: &RuntimePath) -> TokenStream {
    let (codec, private, value) = (own("codec"), runtime.at(span), body::value_type(result, runtime));
    let call = quote_spanned!(span=> #private::replay::<#value>());
    quote!(let #codec = #private::Some(#call);)
}

/// Only PostgreSQL has the table by days. If the type does not name PostgreSQL, the type checker has to prove it; an
/// error is shown on `time`.
fn by_day(span: Span, transaction: &Type, runtime: &RuntimePath) -> Option<TokenStream> {
    if types::database(transaction) == Some("Postgres") {
        return None;
    }
    let database = signature::database(transaction, span, runtime);
    let private = runtime.at(span);
    Some(quote_spanned!(span=> #private::by_day::<#database>();))
}

impl Delivery<'_> {
    /// The span of the argument that lets the body run again, if there is one.
    fn runs_again(&self) -> Option<[Span; 2]> {
        let coalesce = self.args.written("coalesce").map(|at| [at.span(); 2]);
        self.args.retries.as_ref().map(|retries| retries.spans).or(coalesce)
    }

    fn is_in_steps(&self) -> bool {
        self.args.has("retries") || self.args.has("coalesce") || !self.handler.effects.is_empty()
    }

    /// Whether a service may ask the handler to count attempts that it does not declare. A service can only call a function
    /// whose first parameter is the transaction, and which owns all others.
    fn may_be_asked_to_count(&self) -> bool {
        let is_owned = |input: &FnArg| matches!(input, FnArg::Typed(typed) if !matches!(*typed.ty, Type::Reference(_)));
        let has_obstacle = ["attempts", "pool", "time"].into_iter().any(|name| self.args.has(name));
        !has_obstacle
            && self.transaction.index == 0
            && self.item.sig.inputs.iter().skip(1).all(is_owned)
            && !body::error_borrows(self.result)
    }

    /// The statement that counts the attempt, if there may be one to count.
    fn count(&self) -> Option<TokenStream> {
        let [runs, ended, view] = ["runs", "ended", "view"].map(own);
        let message = self.message();
        if self.args.has("attempts") {
            let view = body::about_error("view", &quote!(, _), self.result, &self.runtime);
            return Some(quote!(let #ended = #runs.count(&#message, #ended, #view).await;));
        }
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

    /// The code that begins a delivery, runs the body, and finishes the delivery.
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

    /// The effects, and then the runs. Whichever comes first takes the source.
    fn in_steps(&self) -> TokenStream {
        let (private, [source, ended]) = (self.runtime.path(), ["source", "ended"].map(own));
        let (new_runs, first) = self.runs_and_source();
        let mut steps = self.run(&quote!(#source.take()));
        let mut new_retries = None;
        if let Some(retries) = &self.args.retries {
            let conflicts = body::about_error("conflicts", &quote!(, _), self.result, &self.runtime);
            let (name, number) = (own("retries"), &retries.number);
            new_retries = Some(quote!(let mut #name = #private::Retries::new(#number, #conflicts);));
        }
        let all = &self.handler.effects;
        if let Some(spans) = self.runs_again() {
            steps = self.again(&steps, spans);
            // In a batch, the body gets the fresh messages under their parameter's name.
            let probes = pools::reusable(self.handler, all, &self.item.block, &self.runtime);
            if let Some(probes) = probes.filter(|_| self.batch.is_none()) {
                steps = quote!({ #probes #steps });
            }
        }
        for effect in all.iter().rev() {
            steps = effects::before(&steps, effect, all, self.transaction, &self.codec(), &self.runtime);
            if let Some(read) = &effect.args.read {
                let (earlier, read) = (all.split_at(effect.place).0, parse_quote!({ #read }));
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

    /// A run in a loop. The loop has the span of the argument that asks for it, so an error about a parameter that the
    /// body consumes is shown there.
    fn again(&self, run: &TokenStream, [start, end]: [Span; 2]) -> TokenStream {
        let (private, [runs, retries, ended]) = (self.runtime.path(), ["runs", "retries", "ended"].map(own));
        let unless_again = |next: TokenStream, check: TokenStream| quote!(if let #private::Some(#ended) = #check(#ended).await { #next });
        let mut last = quote!(break #ended;);
        if self.args.retries.is_some() {
            last = unless_again(last, quote!(#retries.over));
        }
        if self.args.has("coalesce") {
            last = unless_again(last, quote!(#runs.confirm));
        }
        let mut run_again = Group::new(Delimiter::Brace, quote!(let #ended = #run; #last));
        run_again.set_span(end);
        quote_spanned!(start=> loop #run_again)
    }

    /// The name of the encoded message or batch, and of the function that makes its request.
    fn message(&self) -> Ident {
        own(if self.args.has("each") { "messages" } else { "message" })
    }

    fn codec(&self) -> TokenStream {
        let private = self.runtime.path();
        if self.args.has("replay") {
            own("codec").into_token_stream()
        } else {
            quote!(#private::None)
        }
    }

    /// The statements that set up the runs, and the expression for the first run's source.
    fn runs_and_source(&self) -> (TokenStream, TokenStream) {
        let (private, ty) = (
            self.runtime.path(),
            lifetimes::replaced(&self.transaction.ty, "'static"),
        );
        let [runs, pool, counted] = ["runs", "pool", "source"].map(own);
        let (mut statements, mut borrowed) = (TokenStream::new(), self.pool());
        // Keeps the value that the pool is borrowed from alive beyond one statement.
        if self.args.has("pool") && (self.is_in_steps() || self.args.has("attempts")) {
            statements.extend(quote!(let #pool = #borrowed;));
            borrowed = pool.into_token_stream();
        }
        statements.extend(quote!(let mut #runs = #private::Runs::of::<#ty>();));
        if self.args.has("coalesce") {
            let (consumer, lane) = (&self.args.consumer, message::lane(self.args, &self.runtime));
            statements.extend(quote!(#runs.coalesce(#consumer, #lane);));
        }
        let mut source = self.source(&borrowed);
        if let Some(received) = &self.args.received {
            let (private, received) = (self.runtime.at(received.span()), message::borrow(received));
            source = quote!(#private::Received::on(#received, #source));
        }
        if let Some(attempts) = &self.args.attempts {
            statements.extend(quote!(let #counted = #runs.counting(#source, #attempts);));
            source = counted.into_token_stream();
        } else if self.may_be_asked_to_count() {
            let [view, failed] = ["view", "failed"].map(own);
            let message = self.message();
            statements.extend(quote! {
                let #view = #runs.counting_if_asked(&#source, #private::viewer(#failed).view());
                let #message = #message.with_letters_if(#view.is_some());
            });
        }
        (statements, source)
    }

    fn begin(&self, source: &TokenStream) -> TokenStream {
        let private = self.runtime.path();
        let [runs, failed] = ["runs", "failed"].map(own);
        let (message, codec) = (self.message(), self.codec());
        quote!(#runs.begin(#source, #private::#message(&#message), #failed, #codec).await)
    }

    /// One run, as an expression.
    fn run(&self, source: &TokenStream) -> TokenStream {
        let (private, begin) = (self.runtime.path(), self.begin(source));
        let [delivery, span, value, ended] = ["delivery", "span", "result", "ended"].map(own);
        // Binds the new messages to the parameter's own pattern.
        let fresh = self.batch.map(|batch| {
            let (pattern, messages) = (&batch.messages, message::located(batch));
            quote!(let #pattern = #delivery.fresh(#messages);)
        });
        let (pattern, ty) = (
            &self.transaction.pattern,
            lifetimes::replaced(&self.transaction.ty, "'_"),
        );
        // rustc suggests `&mut *tx` for a second use only if `tx` is a variable of the body itself.
        let transaction = own("transaction");
        let body = body::body(
            &quote!(let #pattern = #transaction;),
            &self.item.block,
            self.result,
            self.runs_again().is_some(),
            &self.runtime,
        );
        let (probe, failed) = (body::probe(self.result), own("failed"));
        let returned = body::as_result(&value, self.result, &self.runtime);
        let (watch, body) = (own("watch"), quote!(#span.within(#body)));
        let finish = quote!(#delivery.finish(#returned, #private::#probe(#failed).classify()).await);
        let (new_watch, steps) = if self.args.has("coalesce") {
            let steps = quote! {
                let #value = #watch.over(#body).await;
                match #value {
                    #private::Some(#value) => #finish,
                    #private::None => #delivery.cut_off(),
                }
            };
            (Some(quote!(let #watch = #delivery.watch();)), steps)
        } else {
            (None, quote!(let #value = #body.await; #finish))
        };
        quote! {
            match #begin {
                #private::Err(#ended) => #ended,
                #private::Ok(mut #delivery) => {
                    #fresh
                    let #span = #delivery.span();
                    #new_watch
                    let #transaction: &mut #ty = #delivery.transaction();
                    #steps
                }
            }
        }
    }

    /// Where the transaction comes from: the caller, or a pool that is already borrowed.
    fn source(&self, pool: &impl ToTokens) -> TokenStream {
        if !self.args.has("pool") {
            return signature::source_name(self.transaction).into_token_stream();
        }
        let span = self.args.pool.as_ref().map_or_else(Span::call_site, Spanned::span);
        let (private, ty) = (self.runtime.at(span), &self.transaction.ty);
        let database = signature::database(ty, ty.span(), &self.runtime);
        quote_spanned!(span=> #private::pool::<#database>(#pool))
    }

    fn pool(&self) -> TokenStream {
        let private = self.runtime.path();
        let pool = self.args.pool.as_ref();
        pool.map_or_else(|| quote!(#private::returns()), message::borrow)
    }
}
