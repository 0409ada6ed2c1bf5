//! Shows the state of a service's background tasks in the web console, and serves the console on the admin port.

use idem::Backend;
use idem_console::{Access, Console, Loop, Loops};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use crate::error::Error;
use crate::service::admin::Membership;
use crate::service::builder::{Service, Settings};
use crate::service::health::Monitor;

/// What is percent-encoded in a tenant's name.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.');

impl<DB: Backend, S> Service<DB, S> {
    /// Serves this console on the [admin](Self::admin) port, which also shows this process's loops while the
    /// database does not answer. Its path is `/console`, or `/console-NAME` for a [tenant](Self::tenant).
    /// [`Monitor::console_link`] has the link.
    ///
    /// If the admin address is not on loopback, the service refuses to start without an [`Access::token`].
    pub fn console(mut self, console: Console<DB>, access: Access) -> Self {
        if console.hides_data() {
            self.settings.monitor.hide_data();
        }
        self.settings.console = Some((console.loops(self.monitor()).router(access.clone()), access));
        self
    }
}

/// Adds the service's console to its admin server, if it has a console.
pub(super) fn mount<DB: Backend>(settings: &Settings<DB>, admin: Option<&Membership>) -> Result<(), Error> {
    const NO_ADMIN: &str = "the console is served on the admin port; call `admin(\"127.0.0.1:9090\")` on the service";
    let Some((router, access)) = &settings.console else {
        return Ok(());
    };
    let admin = admin.zip(settings.monitor.admin_address());
    let (admin, address) = admin.ok_or_else(|| Error::Settings(NO_ADMIN.to_owned()))?;
    let path = match &settings.tenant {
        Some(tenant) => format!("/console-{}", utf8_percent_encode(&tenant.to_string(), ESCAPED)),
        None => "/console".to_owned(),
    };
    let link = access
        .link(address, &path)
        .map_err(|error| Error::Settings(error.to_string()))?;
    admin.mount(&path, router.clone())?;
    settings.monitor.set_console_link(link);
    Ok(())
}

impl Loops for Monitor {
    fn loops(&self) -> Vec<Loop> {
        let loops = self.health().parts.into_iter().map(|part| {
            let mut state = Loop::default();
            state.is_paused = self.control(&part.name).map(|control| control.0.paused.borrow().here);
            state.name = part.name;
            state.stall = part.stall;
            state.wait = part.wait;
            state.last_loss = part.last_loss;
            state
        });
        loops.collect()
    }

    fn set_paused(&self, name: &str, is_paused: bool) -> bool {
        let Some(control) = self.control(name) else {
            return false;
        };
        if is_paused {
            control.pause();
        } else {
            control.resume();
        }
        true
    }
}
