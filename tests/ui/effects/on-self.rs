#![allow(unused)]
use idem_ui_tests::*;

struct Billing;

impl Billing {
    #[idem::idempotent(key = "id", consumer = "billing")]
    async fn bill(
        #[effect(via = "STRIPE", call = "pay(key, id)")] &self,
        tx: &mut sqlx::PgConnection,
        id: &str,
    ) -> sqlx::Result<()> {
        Ok(())
    }
}

fn main() {}
