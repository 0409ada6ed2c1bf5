//! The recipe for a span around each call. It is only compiled; the suite `application` runs such hooks.
#![expect(dead_code, reason = "this function only builds a service")]

use idem::prelude::*;
use tracing::Instrument as _;

fn with_a_hook(service: Service<Postgres>) -> Service<Postgres> {
    service.around(async |call| {
        let span = tracing::info_span!("handler", name = call.handler(), id = call.message().id());
        let finished = call.run().instrument(span).await;
        if let Some(failure) = finished.failure() {
            tracing::error!(failure);
        }
        finished
    })
}
