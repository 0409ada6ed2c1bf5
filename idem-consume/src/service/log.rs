//! Logs a service's start, and the changes of its health.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use idem::Backend;
use idem::doctor::one_line;

use crate::log::{announce, shown_error};
use crate::service::health::Monitor;
use crate::service::routes::Routes;

/// How often the health is read. A stall is logged only once it was seen twice in a row, so that a quick reconnect logs
/// nothing.
const INTERVAL: Duration = Duration::from_secs(1);

/// Logs that the service has started. `version` is the program's version, and `address` is where the application's
/// routes are served.
pub(super) fn started(monitor: &Monitor, version: &str, address: Option<SocketAddr>, routes: &str) {
    #[cfg(feature = "admin")]
    let admin = monitor.admin_address();
    #[cfg(not(feature = "admin"))]
    let admin: Option<SocketAddr> = None;
    tracing::info!(
        target: "idem",
        service = monitor.health().name,
        version,
        idem_version = env!("CARGO_PKG_VERSION"),
        address = address.map(tracing::field::display),
        admin = admin.map(tracing::field::display),
        routes,
        "the service has started"
    );
}

/// A consumer's routes, as in `shop: orders.paid -> bill, orders.* -> count`.
pub(super) fn routes<DB: Backend>(routes: &Routes<DB>) -> String {
    let entries = routes.entries.iter().flat_map(|entry| {
        let patterns = entry.patterns.iter();
        patterns.map(|pattern| format!("{} -> {}", pattern.text, entry.declared.name))
    });
    format!("{}: {}", routes.name, entries.collect::<Vec<_>>().join(", "))
}

/// Logs each part of the service that becomes unhealthy, or healthy again. Runs until it is dropped.
pub(super) async fn health(monitor: &Monitor) -> ! {
    // For each unhealthy part of the service, how many checks in a row have found it unhealthy.
    let mut stalled: HashMap<String, u32> = HashMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let health = monitor.health();
        let service = &health.name;
        for state in &health.parts {
            let part = &state.name;
            if let Some(stall) = &state.stall {
                let seen = stalled.entry(part.clone()).or_default();
                *seen = seen.saturating_add(1);

                // Log only at the second check in a row, so that a brief stall stays quiet, and a long one is logged
                // once.
                if *seen == 2 {
                    let reason = one_line(&shown_error(&stall.reason, &[]));
                    announce!(WARN, "the service is unhealthy", service, part, reason);
                }
            } else if stalled.remove(part).is_some_and(|seen| seen >= 2) {
                tracing::info!(target: "idem", service, part, "a part of the service is healthy again");
            }
        }
    }
}
