#![allow(unused)]
use idem_consume::Service;

struct App;

fn build() -> Service<sqlx::Postgres> {
    todo!()
}

fn service(pool: &sqlx::PgPool) {
    let _ = idem_consume::service::Harness::new(|| build().state(App));
}

fn main() {}
