use std::sync::Arc;

use idem::idempotent;
use idem_consume::service::State;
use sqlx::{PgConnection, PgPool};

const CREDIT: &str = "UPDATE accounts SET credits = credits + 1";

struct App {
    store: PgPool,
    shared: Arc<PgPool>,
    pool: Vec<u8>,
}

#[idempotent(key = "id", consumer = "state")]
async fn through_state(_: &mut PgConnection, id: &str, State(app): State<Arc<App>>) -> sqlx::Result<()> {
    sqlx::query(CREDIT).execute(&app.store).await?;
    sqlx::query(CREDIT).execute(app.db()).await?;
    let app = app.clone();
    sqlx::query(CREDIT).execute(&app.store).await?;
    Ok(())
}

impl App {
    fn db(&self) -> &PgPool {
        &self.store
    }

    #[tracing::instrument(skip_all)]
    #[idempotent(key = "id", consumer = "method")]
    async fn through_self(&self, _: &mut PgConnection, id: &str) -> sqlx::Result<()> {
        self.shared.begin().await?.commit().await
    }
}

// The macro knows SeaORM's pool by its name, also in a program without `idem-sea-orm`.
#[derive(Clone)]
struct DatabaseConnection;

#[idempotent(key = "id", consumer = "orm")]
async fn through_orm(_: &mut PgConnection, id: &str, State(db): State<DatabaseConnection>) -> sqlx::Result<()> {
    drop(db.clone());
    Ok(())
}

// Nothing below gets a message.

#[idempotent(key = "id", consumer = "reads", allow_pool)]
async fn allowed(_: &mut PgConnection, id: &str, app: &App) -> sqlx::Result<()> {
    sqlx::query("SELECT 1").execute(&app.store).await.map(drop)
}

#[repr(C, packed)]
struct Packed(u8, u64);

struct Marker;

macro_rules! rebind {
    ($name:ident) => {
        let $name = 0..1;
    };
}

#[idempotent(key = "id", consumer = "harmless")]
async fn harmless<T>(tx: &mut PgConnection, id: &str, app: &App, packed: Packed, any: T, Marker: Marker) -> sqlx::Result<()> {
    sqlx::query(CREDIT).execute(&mut *tx).await?;
    let _ = (app.pool.len(), packed.1.to_be(), any, Marker);
    #[cfg(false)]
    app.missing.clear();
    let _ = Some(0..1).map(|app| app.start);
    if let Some(app) = Some(0..1) {
        let _ = app.end;
    }
    rebind!(packed);
    let _ = packed.start;
    Ok(())
}

fn main() {}
