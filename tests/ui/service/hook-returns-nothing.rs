#![allow(unused)]
use idem_consume::Service;

fn service(pool: &sqlx::PgPool) {
    let _ = Service::new(pool, "shop").around(async |call| {
        let finished = call.run().await;
    });
}

fn main() {}
