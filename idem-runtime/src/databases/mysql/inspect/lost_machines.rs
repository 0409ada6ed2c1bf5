//! Checks how long the server keeps the claims of a machine that has disappeared without closing its connections.

use std::collections::HashMap;

use sqlx::{MySqlConnection, Row as _};

use crate::util::finding::Finding;

const TIMEOUTS: &str = "SHOW SESSION VARIABLES WHERE Variable_name IN ('wait_timeout', 'idle_transaction_timeout', 'idle_write_transaction_timeout', \
    'tcp_keepalive_time', 'tcp_keepalive_interval', 'tcp_keepalive_probes')";

pub(crate) async fn find(conn: &mut MySqlConnection) -> sqlx::Result<Option<Finding>> {
    let settings = sqlx::raw_sql(TIMEOUTS).fetch_all(conn).await?;
    let mut found = HashMap::new();
    for row in &settings {
        let value: String = row.try_get_unchecked(1)?;
        let name: String = row.try_get_unchecked(0)?;
        found.insert(name.to_lowercase(), value.parse::<i64>().unwrap_or_default());
    }
    Ok(gone_machine(&found))
}

/// Returns a note if these settings let a lost machine's transactions stay open for more than five minutes. A setting
/// of 0 means the operating system's default, or never.
fn gone_machine(settings: &HashMap<String, i64>) -> Option<Finding> {
    let setting_or = |name: &str, otherwise: i64| {
        let value = settings.get(name).copied().filter(|value| *value > 0);
        value.unwrap_or(otherwise)
    };

    // Compute how many seconds TCP needs to notice a dead peer, with Linux's defaults for what is not set. Any of the
    // server's idle timeouts may end the session sooner.
    let keepalive = setting_or("tcp_keepalive_time", 7200)
        + setting_or("tcp_keepalive_interval", 75) * setting_or("tcp_keepalive_probes", 9);
    let seconds = keepalive
        .min(setting_or("wait_timeout", i64::MAX))
        .min(setting_or("idle_transaction_timeout", i64::MAX))
        .min(setting_or("idle_write_transaction_timeout", i64::MAX));
    if seconds <= 5 * 60 {
        return None;
    }

    let mut shown: Vec<_> = settings
        .iter()
        .map(|(name, value)| format!("`{name}` {value}"))
        .collect();
    shown.sort();
    let shown = shown.join(", ");
    let minutes = seconds / 60;
    Some(Finding::note(
        "lost-machines",
        format!(
            "a machine that disappears without closing its connections, as in a power cut, keeps its transactions open \
             for up to {minutes} minutes ({shown}; 0 means never, or the operating system's default). Until then, its \
             messages stay locked, and their redeliveries fail with a transient error"
        ),
        "on MariaDB, run `SET GLOBAL tcp_keepalive_time = 30, tcp_keepalive_interval = 10, tcp_keepalive_probes = 3`; \
         or give the handlers' sessions a `wait_timeout` that is longer than any pause in a handler",
    ))
}

#[cfg(test)]
#[allow(clippy::expect_used, reason = "a test that cannot go on fails")]
mod tests {
    use super::*;

    #[test]
    fn the_doctor_reports_timeouts_that_are_too_long_to_free_the_claims_of_a_lost_machine() {
        let settings = |settings: &[(&str, i64)]| {
            let settings = settings.iter().map(|(name, value)| ((*name).to_owned(), *value));
            gone_machine(&settings.collect())
        };
        let finding = settings(&[("wait_timeout", 28800), ("tcp_keepalive_time", 0)]);
        let finding = finding.expect("MariaDB's defaults");
        assert!(finding.what.contains("up to 131 minutes"), "{finding}");
        assert!(finding.what.contains("`wait_timeout` 28800"), "{finding}");
        assert_eq!(settings(&[("wait_timeout", 120)]), None);
        assert_eq!(
            settings(&[("wait_timeout", 28800), ("idle_transaction_timeout", 60)]),
            None
        );
        let keepalive = [
            ("tcp_keepalive_time", 30),
            ("tcp_keepalive_interval", 10),
            ("tcp_keepalive_probes", 3),
        ];
        assert_eq!(settings(&keepalive), None);
    }
}
