//! One service in the long form and in the short form. It is only compiled; the suite `inbox` runs such services.
#![expect(dead_code, reason = "these functions only build services")]

use idem::consumer::{Broker, Consumer};
use idem::prelude::*;
use sqlx::PgPool;

use crate::inbox::{book, mail};

fn long_form(pool: &PgPool, stripe: Webhook, queue: impl Broker) -> Service<Postgres> {
    let inbox = Inbox::new(pool, "payments");
    let app = axum::Router::new().route("/stripe", inbox.webhook(stripe));
    Service::new(pool, "shop")
        .consume(inbox.consumer().on("invoice.paid", book))
        .consume(Consumer::new("orders", queue, Id::Producer).on("invoice.issued", mail))
        .publish_to(inbox)
        .serve("0.0.0.0:8080", app)
}

fn short_form(pool: &PgPool, stripe: Webhook, queue: impl Broker) -> Service<Postgres> {
    Service::new(pool, "shop")
        .inbox("payments")
        .webhook("/stripe", stripe.unnamed())
        .broker_with(Consumer::new("orders", queue, Id::Producer))
        .on("invoice.paid", book)
        .on("invoice.issued", mail)
        .serve("0.0.0.0:8080", ())
}
