//! What the chapter on applications adds to the example `billing`. It is only compiled; the suite `application` runs
//! such services.
#![expect(dead_code, reason = "these programs run until they get a signal")]

use idem::service::Service;
use sqlx::Postgres;
use tokio::net::TcpListener;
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

async fn beside_your_server(service: Service<Postgres>, listener: TcpListener, router: axum::Router) -> anyhow::Result<()> {
    let server = axum::serve(listener, router).with_graceful_shutdown(your_signal());
    service.run_until(async { server.await.ok() }).await?;
    Ok(())
}

async fn your_signal() {
    std::future::pending::<()>().await;
}
