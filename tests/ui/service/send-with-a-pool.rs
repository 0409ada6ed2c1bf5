use idem::Event;
use idem_consume::Inbox;
use sqlx::{PgPool, Postgres};

async fn remind(pool: PgPool, inbox: Inbox<Postgres>) -> Result<(), idem::Error> {
    inbox.send(&pool, "reminder-1", Event::new("invoice.due", &1)).await?;
    inbox.cancel(&pool, "reminder-0").await?;
    Ok(())
}

fn main() {}
