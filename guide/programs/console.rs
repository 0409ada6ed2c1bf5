use idem::console::{Access, Console};
use idem::service::Service;
use sqlx::{Sqlite, SqlitePool};

fn with_console(service: Service<Sqlite>, pool: &SqlitePool) -> anyhow::Result<Service<Sqlite>> {
    let access = std::env::var("IDEM_CONSOLE_TOKEN").map_or_else(|_| Access::random_token(), Access::token)?;
    println!("{}", access.link("127.0.0.1:9090".parse()?, "/console")?);
    let service = service.admin("127.0.0.1:9090").console(Console::new(pool), access);
    anyhow::Ok(service)
}

#[tokio::test]
async fn the_console_gets_a_link_on_loopback() {
    let pool = SqlitePool::connect_lazy("sqlite::memory:").unwrap();
    assert!(with_console(Service::new(&pool, "shop"), &pool).is_ok());
}
