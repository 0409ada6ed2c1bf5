//! Prints the code that runs the body in its open transaction, and then commits or rolls back.
//!
//! In that code, `delivery` holds the transaction, `span` is the delivery's span, and `result` is the body's.

use proc_macro2::{Group, TokenStream};
use quote::{quote, quote_spanned};
use syn::{Block, Type};

use crate::check::captures::Capture;
use crate::handler::Transaction;
use crate::render::runtime_path::{RuntimePath, own};
use crate::render::{body, ending, lifetimes, parameters, returns};

pub(super) struct RunPrinter<'a> {
    pub(super) block: &'a Block,
    pub(super) transaction: &'a Transaction,
    /// What the handler returns.
    pub(super) result: &'a Type,
    pub(super) runtime: &'a RuntimePath,
}

impl RunPrinter<'_> {
    /// Generates the run of a body that may move its parameters. Its async block ends the transaction itself, so that
    /// whatever the block has taken outlives COMMIT. `finish` only has to do that if `?` or a macro has left the block.
    pub(super) fn once(&self, capture: &Capture) -> TokenStream {
        let private = self.runtime.path();
        let delivery = own("delivery");
        let running = own("running");
        let span = own("span");
        let value = own("result");
        let result = self.result;

        let label = returns::label();
        let mut block = self.block.clone();
        returns::replace_with_breaks(&mut block);
        let body = self.body(&block, &quote!(break #label));

        let move_token = capture.is_move.then(|| quote!(move));
        let captures = parameters::captures(capture);
        let lend = self.lend(&quote!(#running));
        let hint = body::result_hint(result, self.runtime);
        let borrowed = body::as_result(&value, result, self.runtime);
        let classify = self.classify();
        let finish = self.finish();

        // The label gets braces of its own. On the user's, it would give them the macro's edition, which decides when the
        // temporaries of the last expression are dropped.
        quote! {
            let #span = #delivery.span();
            let #running = &mut #delivery;
            let #value = #span.within(async #move_token {
                if false {
                    #captures
                    return #private::returns::<#result>();
                }
                #lend
                #hint
                let #value: #result = #label: { #body };
                #running.close(#borrowed, #classify).await;
                #value
            }).await;
            #finish
        }
    }

    /// Generates a run under `retries`.
    pub(super) fn repeatable(&self) -> TokenStream {
        let delivery = own("delivery");
        let span = own("span");
        let value = own("result");
        let lend = self.lend(&quote!(#delivery));
        let hint = body::result_hint(self.result, self.runtime);
        let block = self.borrowing_block();
        let finish = self.finish();
        quote! {
            let #span = #delivery.span();
            #lend
            #hint
            let #value = #span.within(#block).await;
            #finish
        }
    }

    /// Generates a run under `coalesce`. Other messages share the transaction, so the body runs under a `watch`. That
    /// returns `None` if the body panics or takes too long, and `cut_off` then has the transaction rolled back.
    pub(super) fn in_group(&self) -> TokenStream {
        let private = self.runtime.path();
        let delivery = own("delivery");
        let span = own("span");
        let watch = own("watch");
        let value = own("result");
        let lend = self.lend(&quote!(#delivery));
        let hint = body::result_hint(self.result, self.runtime);
        let block = self.borrowing_block();
        let finish = self.finish();
        quote! {
            let #span = #delivery.span();
            let #watch = #delivery.watch();
            #lend
            #hint
            let #value = #watch.over(#span.within(#block)).await;
            match #value {
                #private::Some(#value) => #finish,
                #private::None => #delivery.cut_off(),
            }
        }
    }

    /// Generates the async block of a body that may run again, and so only borrows its parameters.
    fn borrowing_block(&self) -> TokenStream {
        let body = self.body(self.block, &quote!(return));
        // Give `async` the span of the body's opening brace, so that rustc points there if the body moves a value that the
        // next run needs.
        quote_spanned!(self.block.brace_token.span.open()=> async #body)
    }

    /// Generates the statement that borrows the transaction from `delivery`, as the type that the handler declares.
    fn lend(&self, delivery: &TokenStream) -> TokenStream {
        let transaction = own("transaction");
        let ty = lifetimes::replaced(&self.transaction.ty, "'_");
        quote!(let #transaction: &mut #ty = #delivery.transaction();)
    }

    fn body(&self, block: &Block, exit: &TokenStream) -> Group {
        let transaction = own("transaction");
        let pattern = &self.transaction.pattern;
        let attrs = parameters::attributes_for_binding(&self.transaction.attrs);
        // Bind the user's `tx` inside the async block. If the user moves `tx` and uses it again, rustc suggests
        // `&mut *tx` only for a variable that is declared in that block.
        let first = quote!(#attrs let #pattern = #transaction;);
        let block = ending::explained(block, self.transaction, self.runtime);
        body::braces(&first, &block, exit)
    }

    /// Generates the call that commits or rolls back, unless that is done, and returns how the run has ended.
    fn finish(&self) -> TokenStream {
        let delivery = own("delivery");
        let returned = body::into_result(&own("result"), self.result, self.runtime);
        let classify = self.classify();
        quote!(#delivery.finish(#returned, #classify).await)
    }

    /// Generates the function that classifies the handler's error.
    fn classify(&self) -> TokenStream {
        let private = self.runtime.path();
        let probe = body::probe(self.result);
        let failed = own("failed");
        quote!(#private::#probe(#failed).classify())
    }
}
