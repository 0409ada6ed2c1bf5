//! The metrics' names, kinds, units and labels, which dashboards and alerts rely on.

use crate::snapshot::{Promises, assert_kept};

fn promises<'l>(name: &str, instrument: &str, unit: &str, labels: impl Iterator<Item = &'l str>) -> Vec<String> {
    let kind = format!("{name}: {instrument} of {unit}").to_lowercase();
    let labels = labels.map(|label| format!("{name}: label {label}"));
    labels.chain([kind]).collect()
}

#[test]
fn p17_every_metric_of_the_last_release_is_still_exported() {
    let mut today = Promises::new();
    for metric in idem::observe::METRICS {
        let instrument = format!("{:?}", metric.instrument);
        let labels = metric.labels.iter().copied();
        today.extend(promises(metric.name, &instrument, metric.unit.as_str(), labels));
    }
    // This package does not build `idem-consume`. The suite `consumers` compares that crate with this table.
    let rows = include_str!("../../../monitoring/README.md").lines();
    for row in rows.filter(|row| row.starts_with("| `idem.consumer.") || row.starts_with("| `idem.webhook.")) {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let labels = cells[4].split('`').skip(1).step_by(2);
        today.extend(promises(cells[1].trim_matches('`'), cells[2], cells[3], labels));
    }
    assert_kept("metrics.txt", &today);
}
