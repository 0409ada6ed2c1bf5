//! Tests which window applies to a consumer, and which windows are refused.

use super::*;

const DAY: Duration = Duration::from_hours(24);

#[test]
fn a_consumer_without_its_own_retention_period_uses_the_default() {
    let windows = Windows::new().window("billing", 7 * DAY);
    assert_eq!(windows.retain_of("billing"), Some(Retain::For(7 * DAY)));
    assert_eq!(windows.retain_of("mail"), None);
    let windows = windows.default_window(Retain::Forever);
    assert_eq!(windows.retain_of("mail"), Some(Retain::Forever));
}

#[test]
fn business_keys_without_a_retention_period_are_kept_forever() {
    let windows = Windows::new().default_window(DAY).window("billing", DAY);
    assert_eq!(windows.business_retain_of("billing"), Retain::Forever);
    let windows = windows.business_window("billing", 9 * DAY);
    assert_eq!(windows.business_retain_of("billing"), Retain::For(9 * DAY));
}

#[test]
fn a_retention_period_is_valid_only_if_it_exceeds_the_redelivery_period() {
    let windows = Windows::new().redelivery("billing", 4 * DAY);
    for (retain, is_right) in [
        (Retain::For(3 * DAY), false),
        (Retain::For(4 * DAY), false),
        (Retain::For(4 * DAY + Duration::from_millis(1)), true),
        (Retain::Forever, true),
    ] {
        for windows in [
            windows.clone().window("billing", retain),
            windows.clone().default_window(retain),
            windows.clone().business_window("billing", retain),
            Windows::new().default_redelivery(4 * DAY).window("mail", retain),
            Windows::new().default_redelivery(4 * DAY).default_window(retain),
        ] {
            assert_eq!(windows.check().is_ok(), is_right, "{windows:?}");
        }
    }
    // A retention of 5 days is valid, because the consumer's own redelivery period overrides the longer default.
    let windows = windows.default_redelivery(9 * DAY).window("billing", 5 * DAY);
    assert_eq!(windows.check(), Ok(()));
}

#[test]
fn a_retention_period_of_zero_is_rejected() {
    for windows in [
        Windows::new().default_window(Duration::ZERO),
        Windows::new().window("billing", Duration::ZERO),
        Windows::new().business_window("billing", Duration::ZERO),
    ] {
        let fault = windows.check().map_err(|fault| fault.to_string());
        assert!(fault.is_err_and(|fault| fault.contains("not be kept at all")));
    }
}

#[test]
fn the_error_for_a_short_retention_period_names_the_consumer_and_both_periods() {
    let windows = Windows::new().window("billing", 2 * DAY).redelivery("billing", 4 * DAY);
    let fault = windows.check().map_err(|fault| fault.to_string());
    assert_eq!(
        fault.err().unwrap_or_default(),
        "the claims of the consumer `billing` would be kept for 2d, and the broker may redeliver for 4d: a message redelivered after its claim is gone runs a second time; keep them for longer than 4d"
    );
}

#[test]
fn daily_partitions_use_the_retention_period_of_their_handlers_or_else_the_default() {
    let windows = Windows::new();
    assert_eq!(windows.retain_of_days(), None);
    let windows = windows.window("billing", 7 * DAY).default_window(3 * DAY);
    assert_eq!(
        windows.retain_of_days(),
        Some(Retain::For(3 * DAY)),
        "others may use the table"
    );
    let windows = Windows {
        by_day: vec!["mail"],
        ..windows
    };
    assert_eq!(windows.retain_of_days(), Some(Retain::For(3 * DAY)));
    let windows = Windows {
        by_day: vec!["mail"],
        ..Windows::new()
    };
    assert_eq!(windows.retain_of_days(), Some(Retain::Forever), "nobody says");
}

/// Dropping a daily partition removes the claims of every consumer that has some in it.
#[cfg(feature = "postgres")]
#[test]
fn keeping_partitions_no_longer_than_a_consumer_may_get_redeliveries_is_rejected() {
    let windows = Windows::new().redelivery("billing", 4 * DAY);
    let windows = windows.redelivery("mail", 9 * DAY);
    let by_day = Windows {
        by_day: vec!["billing"],
        ..windows.clone()
    };
    assert!(by_day.check_days(Retain::For(5 * DAY)).is_ok());
    assert!(by_day.check_days(Retain::Forever).is_ok());
    let refused = by_day.check_days(Retain::For(4 * DAY));
    let consumer = refused.err().and_then(|error| error.consumer);
    assert_eq!(consumer.as_deref(), Some("billing"));
    assert!(windows.check_days(Retain::For(DAY)).is_ok(), "none is there");
    assert!(windows.check_days(Retain::For(Duration::ZERO)).is_err());
}
