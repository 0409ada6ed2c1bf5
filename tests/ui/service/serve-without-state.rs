#![allow(unused)]
use idem_consume::Service;

#[derive(Clone)]
struct App;

async fn index(_: axum::extract::State<App>) {}

fn service(pool: &sqlx::PgPool) {
    let _ = Service::new(pool, "shop").serve("127.0.0.1:0", axum::Router::new().route("/", axum::routing::get(index)));
}

fn main() {}
