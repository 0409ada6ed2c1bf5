//! Builds a console, and turns it into a router or a server.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::routing::any;
use idem::Backend;
use idem::internal::compiled::entry;
use sqlx::Pool;
use tokio::net::TcpListener;

use crate::access::Access;
use crate::app::App;
use crate::error::Error;
use crate::log::{Change, Log};
use crate::loops::Loops;
use crate::view::layout::SECTIONS;
use crate::{guard, routes};

/// A web console for idem's tables in one database. It requires a Tokio runtime.
///
/// It shows what needs attention, and lets operators replay dead letters, settle effects and retry events. Pass it to
/// `Service::console` to serve it on a service's admin port, mount its [`router`](Self::router) in your own server, or
/// [`bind`](Self::bind) it to a port of its own.
///
/// # Example
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// use idem_console::{Access, Console, Error};
///
/// async fn serve<DB: idem::Backend>(pool: &sqlx::Pool<DB>) -> Result<(), Error> {
///     let address = std::net::SocketAddr::from(([127, 0, 0, 1], 4336));
///     let server = Console::new(pool).name("shop-production").bind(address, Access::random_token()?).await?;
///     println!("open {}", server.link());
///     server.run().await;
///     Ok(())
/// }
/// ```
///
/// # Failures
///
/// Creating a console does not touch the database. If the database is unavailable or lacks a table, the affected page
/// says so, with a remedy, and the console keeps running. [`Error`] lists the reasons why a console does not start.
#[must_use = "a console does nothing until it is served"]
pub struct Console<DB: Backend>(App<DB>);

impl<DB: Backend> Console<DB> {
    /// Creates a console that shows everything and allows changes.
    pub fn new(pool: &Pool<DB>) -> Self {
        Self(App::new(pool))
    }

    /// Shows this name on each page, such as `shop-production`, so that nobody mistakes one database for another.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.0.mode.name = name.into();
        self
    }

    /// Sets the whole path under which browsers see the console, such as `/ops/idem`, if a proxy adds to the path.
    ///
    /// The proxy forwards that path to the console's own: `/` for [`bind`](Self::bind), where it may also keep the
    /// prefix, or `/console` on a service's admin port. Without this, the console follows the header
    /// `X-Forwarded-Prefix`.
    ///
    /// # Errors
    ///
    /// [`Error::BasePath`] if the path cannot go into a link, or starts like one of the console's own pages.
    pub fn base_path(mut self, path: &str) -> Result<Self, Error> {
        let path = path.trim_end_matches('/');
        let sections = SECTIONS.iter().map(|(page, _)| *page);
        let mut pages = sections.chain(["/assets", "/loops", "/message"]);
        let shadows_page = pages.any(|page| format!("{path}/").starts_with(&format!("{page}/")));
        if !guard::is_base(path) || shadows_page {
            return Err(Error::BasePath);
        }
        self.0.mode.base_path = Some(path.to_owned());
        Ok(self)
    }

    /// Disables all changes. The pool's role then needs only SELECT, and its server may be a replica.
    pub fn read_only(mut self) -> Self {
        self.0.mode.is_read_only = true;
        self
    }

    /// Hides payloads, keys, headers, the requests and results of effects, and errors. A group of dead letters still shows
    /// its error, with `?` for numbers, addresses and quoted values. A visitor who knows a key can still search for it, but
    /// payloads are not searched.
    ///
    /// A service that serves this console also hides the reasons on its health routes. To cover the logs as well, call
    /// [`idem::observe::hide_data`] instead.
    pub fn hide_data(mut self) -> Self {
        self.0.mode.hides_data = true;
        self
    }

    /// Whether [`hide_data`](Self::hide_data) has been called.
    #[doc(hidden)]
    #[must_use]
    pub fn hides_data(&self) -> bool {
        self.0.mode.hides_data
    }

    /// Shows the health of a service's loops, and lets visitors pause and resume its consumers in this process.
    pub fn loops(mut self, loops: impl Loops + 'static) -> Self {
        self.0.loops = Some(Arc::new(loops));
        self
    }

    /// Calls this after each change. Changes are also `tracing` events with the target `idem`, at the level `INFO`. If
    /// neither has a listener, they are written to stderr.
    pub fn on_change(mut self, listener: impl Fn(&Change) + Send + Sync + 'static) -> Self {
        self.0.log = Log(Some(Arc::new(listener)));
        self
    }

    /// Returns the console's routes, to mount with `nest_service` under any path.
    ///
    /// The [example on `Console`](Console#example) shows how to build a console and its [`Access`].
    pub fn router(self, access: Access) -> Router {
        router(self.0, access)
    }

    /// Listens on this address. Port 0 lets the system choose.
    ///
    /// # Errors
    ///
    /// [`Error::Exposed`] if the address is not on loopback, unless you have set a [token](Access::token).
    /// [`Error::Listen`] if the address is in use.
    pub async fn bind(self, address: SocketAddr, access: Access) -> Result<Server, Error> {
        // Call `link` only for its check. It refuses an address that other machines can reach if no token was set,
        // before anything listens there.
        access.link(address, "")?;
        let failed = |error| Error::Listen(address, error);
        let listener = TcpListener::bind(address).await.map_err(failed)?;
        let link = access.link(listener.local_addr().map_err(failed)?, "")?;
        let router = self.router(access);
        Ok(Server { listener, router, link })
    }
}

entry! {
    fn router<DB: Backend>(app: App<DB>, access: Access) -> Router {
        let app = Arc::new(app);
        let access = Arc::new(access);
        let handler = any(move |request: Request| routes::respond(Arc::clone(&app), Arc::clone(&access), request));
        Router::new().route("/", handler.clone()).route("/{*path}", handler)
    }
}

impl<DB: Backend> fmt::Debug for Console<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Console").field(&self.0.mode).finish()
    }
}

/// A console that listens on its address.
#[must_use = "a server does nothing until it is run"]
pub struct Server {
    listener: TcpListener,
    router: Router,
    link: String,
}

impl Server {
    /// The [link](Access::link) to open.
    #[must_use]
    pub fn link(&self) -> &str {
        &self.link
    }

    /// Accepts connections for as long as the future is polled.
    pub async fn run(self) {
        // Ignore the result: axum retries after every error of the listener, so `serve` never returns one.
        axum::serve(self.listener, self.router).await.ok();
    }
}

/// Leaves out the link, which may hold the token.
impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server")
            .field("listener", &self.listener)
            .finish_non_exhaustive()
    }
}
