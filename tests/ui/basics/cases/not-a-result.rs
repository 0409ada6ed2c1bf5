use idem::idempotent;
use sqlx::SqliteConnection;

struct OrderPaid {
    id: String,
    account: i64,
    amount: i64,
}

#[idempotent(key = "event.id", consumer = "billing")]
async fn add_credits(tx: &mut SqliteConnection, event: &OrderPaid) -> i64 {
    let _ = tx;
    event.amount
}

fn main() {}
