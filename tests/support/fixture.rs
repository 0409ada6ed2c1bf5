use std::future::Future;

/// A server or a file that gives each test its own database.
pub trait Server: Sized + Send + 'static {
    /// The database type of sqlx.
    type Db: sqlx::Database;

    /// Creates an empty database and returns its URL.
    fn create(name: &str) -> impl Future<Output = String> + Send;

    /// Removes the database.
    fn destroy(name: &str, url: &str) -> impl Future<Output = ()> + Send;
}

/// A test's own database, which is removed at the end even if the test fails.
pub struct Fixture<S: Server> {
    name: String,
    /// The URL that connects to it.
    pub url: String,
    server: std::marker::PhantomData<S>,
}

impl<S: Server> Fixture<S> {
    /// Creates an empty database.
    pub async fn new() -> Self {
        let name = format!("idem_{}", uuid::Uuid::new_v4().simple());
        let url = S::create(&name).await;
        Self {
            name,
            url,
            server: std::marker::PhantomData,
        }
    }

    /// A pool with this many connections.
    pub async fn pool(&self, connections: u32) -> sqlx::Pool<S::Db> {
        self.options(connections)
            .connect(&self.url)
            .await
            .expect("the database was just there")
    }

    /// The options of [`Fixture::pool`], to change before connecting.
    #[must_use]
    pub fn options(&self, connections: u32) -> sqlx::pool::PoolOptions<S::Db> {
        sqlx::pool::PoolOptions::new()
            .max_connections(connections)
            .acquire_timeout(std::time::Duration::from_secs(20))
    }

    /// The database's name on its server.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }
}

impl<S: Server> Drop for Fixture<S> {
    fn drop(&mut self) {
        let name = self.name.clone();
        let url = self.url.clone();
        // The test's runtime may be shutting down.
        let cleaner = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(S::destroy(&name, &url));
        });
        cleaner.join().ok();
    }
}

impl Server for sqlx::Sqlite {
    type Db = Self;

    async fn create(name: &str) -> String {
        let directory = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&directory).expect("a directory for the database");
        format!("sqlite://{}?mode=rwc", directory.join("test.db").display())
    }

    async fn destroy(name: &str, _: &str) {
        std::fs::remove_dir_all(std::env::temp_dir().join(name)).ok();
    }
}
