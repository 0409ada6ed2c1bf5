use idem::{Tx, idempotent};

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: &mut Tx, order: i64) -> anyhow::Result<()> {
    Ok(())
}

fn main() {}
