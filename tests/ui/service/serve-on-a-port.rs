use idem_consume::Service;

fn service(pool: &sqlx::PgPool, port: u16) -> Service<sqlx::Postgres> {
    Service::new(pool, "shop").serve(port, axum::Router::new())
}

fn main() {}
