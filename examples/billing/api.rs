//! The endpoints. Their extractors are axum's.

use std::time::{Duration, SystemTime};

use axum::extract::{Json, Path, Request, State};
use axum::http::{StatusCode, header};
use idem::{Event, Tx, idempotent};
use idem_axum::{IdempotencyKey, Refusal, Reply};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::Db;
use super::handlers::{record_payment, unpaid};
use super::world::{CARDS, Charge, Providers};

#[derive(Serialize, Deserialize)]
pub(super) struct Invoice {
    id: String,
    email: String,
    cents: u32,
}

#[idempotent(
    key = "idempotency.of(\"api\")",
    consumer = "invoices",
    fingerprint = "invoice",
    replay,
    redelivery = "12h",
    retain = "7d"
)]
pub(super) async fn issue(
    tx: &mut Tx<'_, Db>,
    idempotency: IdempotencyKey,
    Json(invoice): Json<Invoice>,
) -> anyhow::Result<Reply<String>> {
    let insert = sqlx::query("INSERT INTO invoices (id, email, due) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING");
    let due = i64::from(invoice.cents);
    let insert = insert.bind(&invoice.id).bind(&invoice.email).bind(due);
    if insert.execute(&mut **tx).await?.rows_affected() == 0 {
        return Err(Refusal::new(StatusCode::CONFLICT, "This invoice exists.").into());
    }
    let in_three_days = SystemTime::now() + Duration::from_hours(72);
    tx.publish(Event::new("reminder.due", &invoice.id).not_before(in_three_days))?;
    Ok(Reply(StatusCode::CREATED, invoice.id.clone()))
}

/// Charges the customer's card. Because of the business key, two requests with different keys also charge it only once.
#[idempotent(
    key = "idempotency.of(\"api\")",
    business_key = "invoice",
    consumer = "card-payments",
    fingerprint = "invoice",
    replay,
    redelivery = "12h",
    retain = "7d",
    business_retain = "forever"
)]
pub(super) async fn pay(
    tx: &mut Tx<'_, Db>,
    idempotency: IdempotencyKey,
    Path(invoice): Path<String>,
    State(providers): State<Providers>,
    #[effect(
        via = "CARDS",
        read = "unpaid(tx, &invoice)",
        call = "providers.charge(key, request)"
    )]
    charge: Option<Charge>,
) -> anyhow::Result<Reply<Charge>> {
    let charge = charge.ok_or(Refusal::new(StatusCode::CONFLICT, "Nothing is due."))?;
    record_payment(tx, &invoice, &charge.id, charge.cents).await?;
    Ok(Reply(StatusCode::CREATED, charge))
}

pub(super) async fn authenticate(State(token): State<String>, request: Request) -> Result<Request, StatusCode> {
    let sent = request.headers().get(header::AUTHORIZATION);
    let sent = sent.and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    // Comparing digests does not tell an attacker how many bytes of the token are right.
    let is_known = sent.map(Sha256::digest) == Some(Sha256::digest(token));
    is_known.then_some(request).ok_or(StatusCode::UNAUTHORIZED)
}
