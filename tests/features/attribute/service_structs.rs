//! The methods of a struct that holds the pool, and the helpers that they call.

use idem::idempotent;
use sqlx::{PgConnection, PgPool};

use crate::{committed, database, increment};

struct Billing {
    pool: PgPool,
}

impl Billing {
    #[idempotent(key = "id", consumer = "structs.instrumented", pool = "self.pool")]
    #[tracing::instrument(skip(self, tx))]
    async fn instrumented(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        increment(tx).await
    }
}

#[tokio::test]
async fn p11_instrument_may_skip_a_transaction_that_callers_do_not_pass() {
    let (_fixture, pool) = database().await;
    let billing = Billing { pool };
    assert!(billing.instrumented(1).await.unwrap().is_processed());
    assert!(billing.instrumented(1).await.unwrap().is_duplicate());
    assert_eq!(committed(&billing.pool).await, 1);
}
