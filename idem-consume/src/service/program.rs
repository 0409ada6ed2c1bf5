//! The name of the program that a process belongs to.

use idem::Backend;

use crate::error::Error;
use crate::service::builder::Service;

const MOST_BYTES: usize = 255;

impl<DB: Backend, S> Service<DB, S> {
    /// Names the program that this process belongs to. Default: the file name of `argv[0]`, without `.exe`.
    ///
    /// Workers with one name that read the same source are versions of one program, and replace each other. The messages of a
    /// program with another name are stored while it is away. So call this if two programs on one source have the same file name, or
    /// if that name changes with each version. See [`idem::replicas`](https://docs.rs/idem-sqlx/latest/idem/replicas/index.html#programs).
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # #[idempotent(key = "id", consumer = "book")]
    /// # async fn book(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # #[idempotent(key = "id", consumer = "export")]
    /// # async fn export(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> { Ok(()) }
    /// # async fn example(pool: sqlx::PgPool) -> anyhow::Result<()> {
    /// let service = Service::new(&pool, "shop");
    /// let service = match std::env::var("ROLE")?.as_str() {
    ///     "export" => service.program("export").on("order.paid", export),
    ///     _ => service.program("billing").on("order.paid", book),
    /// };
    /// # Ok(service.run().await?)
    /// # }
    /// ```
    ///
    /// Startup refuses a name that is empty, or longer than 255 bytes.
    pub fn program(mut self, name: impl Into<String>) -> Self {
        self.settings.program = name.into();
        self
    }
}

pub(super) fn check_name(name: &str) -> Result<&str, Error> {
    if name.is_empty() || name.len() > MOST_BYTES {
        return Err(Error::Settings(format!(
            "the program's name has {} bytes, but needs between 1 and {MOST_BYTES}; give the service one like `.program(\"billing\")`",
            name.len()
        )));
    }
    Ok(name)
}
