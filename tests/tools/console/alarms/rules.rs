//! The alert rules use the thresholds of the health, the console and the doctor.

use idem::health::thresholds::{ALERT, LAG};
use idem::internal::duration::write;

#[test]
fn the_alerts_for_stalls_outages_and_lag_have_the_librarys_thresholds() {
    let rules = include_str!("../../../../monitoring/alerts.yml");
    let lasts = format!("for: {}\n", write(ALERT));
    let lags = format!("> {}\n", LAG.as_secs());
    for (name, threshold) in [
        ("IdemOutage", &lasts),
        ("IdemConsumerStalled", &lasts),
        ("IdemBackgroundStalled", &lasts),
        ("IdemInboxBehind", &lags),
        ("IdemOutboxBehind", &lags),
    ] {
        let rule = rules.split("- alert: ").find(|rule| rule.starts_with(name)).unwrap();
        assert!(rule.contains(threshold), "{rule}");
    }
}
