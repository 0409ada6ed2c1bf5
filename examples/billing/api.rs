//! The endpoints.

use std::time::{Duration, SystemTime};

use axum::extract::{Extension, Path, Request};
use axum::http::{StatusCode, header};
use idem::http::Refusal;
use idem::prelude::*;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Db;
use super::handlers::{record_payment, unpaid};
use super::world::{CARDS, Charge, InvoiceId, Providers};

/// Who has sent the request. Each client chooses its own keys and its own invoice numbers.
#[derive(Clone)]
pub(super) struct Client(String);

#[derive(Serialize, Deserialize)]
pub(super) struct Invoice {
    id: String,
    email: String,
    cents: u32,
}

#[idempotent(
    key = "idempotency.of(&client.0)",
    consumer = "invoices",
    fingerprint = "invoice",
    replay,
    redelivery = "12h",
    retain = "7d"
)]
pub(super) async fn issue(
    tx: &mut Tx<Db>,
    idempotency: IdempotencyKey,
    Extension(client): Extension<Client>,
    Json(invoice): Json<Invoice>,
) -> anyhow::Result<Reply<String>> {
    let insert = "INSERT INTO invoices (client, id, email, due) VALUES ($1, $2, $3, $4) ON CONFLICT DO NOTHING";
    let insert = sqlx::query(insert).bind(&client.0);
    let due = i64::from(invoice.cents);
    let insert = insert.bind(&invoice.id).bind(&invoice.email).bind(due);
    if insert.execute(&mut *tx).await?.rows_affected() == 0 {
        return Err(Refusal::new(StatusCode::CONFLICT, "This invoice exists.").into());
    }
    let id = InvoiceId::new(&client.0, &invoice.id);
    let in_three_days = SystemTime::now() + Duration::from_hours(72);
    tx.publish(Event::new("reminder.due", &id).not_before(in_three_days))?;
    Ok(Reply(StatusCode::CREATED, invoice.id.clone()))
}

/// Charges the customer's card. Because of the business key, two requests with different keys also charge it only once.
#[idempotent(
    key = "idempotency.of(&client.0)",
    business_key = "(&client.0, &invoice)",
    consumer = "card-payments",
    allow_shared_consumer,
    fingerprint = "invoice",
    replay,
    redelivery = "12h",
    retain = "7d",
    business_retain = "forever"
)]
pub(super) async fn pay(
    tx: &mut Tx<Db>,
    idempotency: IdempotencyKey,
    Extension(client): Extension<Client>,
    Path(invoice): Path<String>,
    State(providers): State<Providers>,
    #[effect(
        via = "CARDS",
        read = "unpaid(tx, &InvoiceId::new(&client.0, &invoice))",
        call = "providers.charge(key, request)"
    )]
    charge: Option<Charge>,
) -> anyhow::Result<Reply<Charge>> {
    let charge = charge.ok_or(Refusal::new(StatusCode::CONFLICT, "Nothing is due."))?;
    record_payment(tx, &InvoiceId::new(&client.0, &invoice), &charge.id, charge.cents).await?;
    Ok(Reply(StatusCode::CREATED, charge))
}

/// `tokens` is a list such as `acme:secret1,globex:secret2`. A token without a name is that of the client `api`.
pub(super) async fn authenticate(State(tokens): State<String>, mut request: Request) -> Result<Request, StatusCode> {
    let sent = request.headers().get(header::AUTHORIZATION);
    let sent = sent.and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    // Comparing digests does not tell an attacker how many bytes of a token are right.
    let sent = sent.map(Sha256::digest);
    for entry in tokens.split(',') {
        let (client, token) = entry.split_once(':').unwrap_or(("api", entry));
        if !token.is_empty() && sent == Some(Sha256::digest(token)) {
            request.extensions_mut().insert(Client(client.to_owned()));
            return Ok(request);
        }
    }
    Err(StatusCode::UNAUTHORIZED)
}
