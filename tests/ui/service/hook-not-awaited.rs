#![allow(unused)]
use idem_consume::Service;

fn service(pool: &sqlx::PgPool) {
    let _ = Service::new(pool, "shop").around(|call| async move { call.run() });
}

fn main() {}
