#![allow(unused)]
use idem_consume::Service;

fn service(pool: &sqlx::PgPool) {
    let _ = idem_consume::service::Harness::new(Service::new(pool, "shop"));
}

fn main() {}
