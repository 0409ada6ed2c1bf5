//! Tests the arguments that say how long claims are kept, and in which daily partition a message's claim is stored.

use super::values::{BATCH, HANDLER, fail, fails_as, faults, faults_of};

const LIMIT: &str = "redelivery = \"4d\"";

fn retain(value: &str) -> Vec<String> {
    faults(&format!("retain = {value}, {LIMIT}"))
}

#[test]
fn valid_durations_and_forever_are_accepted_as_retention_periods() {
    for good in ["7d", "4d1ms", "97h", "4d1h", "5760m1s", "36500d", "forever"] {
        assert_eq!(retain(&format!("{good:?}")), [""; 0], "{good}");
        let business = format!("business_retain = {good:?}, business_key = event.order, {LIMIT}");
        assert_eq!(faults(&business), [""; 0], "{good}");
    }
    for good in ["1ms", "4d", "36500d"] {
        assert_eq!(faults(&format!("redelivery = {good:?}")), [""; 0], "{good}");
    }
    for alone in [
        "retain = \"forever\"",
        "business_retain = \"forever\", business_key = event.order",
    ] {
        assert_eq!(faults(alone), [""; 0], "{alone}");
    }
}

#[test]
fn an_invalid_retention_or_redelivery_period_is_refused_with_a_suggestion() {
    for (bad, part) in [
        ("\"7\"", "`7` has no unit; write `retain = \"7d\"`"),
        ("\"604800\"", "`604800` has no unit; write `retain = \"7d\"`"),
        ("\"1d12\"", "`1d12` has no unit; write `retain = \""),
        (
            "\"7 days\"",
            "there is no unit `days`: a time is in `ms`, `s`, `m`, `h` or `d`; write `retain = \"7d\"`",
        ),
        (
            "\"2w\"",
            "there is no unit `w`: a time is in `ms`, `s`, `m`, `h` or `d`; write `retain = \"14d\"`",
        ),
        ("\"1.5d\"", "whole numbers with units"),
        ("\"-7d\"", "whole numbers with units"),
        ("\"a week\"", "`a week` is not a duration"),
        ("\"\"", "is not a duration"),
        ("\"0\"", "has no unit; write `retain = \"7d\"`"),
        (
            "\"0s\"",
            "a claim kept for no time cannot stop a redelivery; write `retain = \"7d\"`",
        ),
        ("\"0d0h\"", "kept for no time"),
        (
            "\"36501d\"",
            "longer than a century; to keep claims forever, write `retain = \"forever\"`",
        ),
        ("\"99999999999999999999d\"", "longer than a century"),
        ("\"Forever\"", "did you mean `retain = \"forever\"`?"),
        ("\"for ever\"", "did you mean `retain = \"forever\"`?"),
        ("\"never\"", "to keep claims forever, write `retain = \"forever\"`"),
        ("\"infinity\"", "to keep claims forever, write `retain = \"forever\"`"),
        ("7", "goes in quotes; write `retain = \"7d\"`"),
        ("7d", "goes in quotes; write `retain = \"7d\"`"),
        ("1d12h", "goes in quotes; write `retain = \"1d12h\"`"),
        ("2weeks", "goes in quotes; write `retain = \"14d\"`"),
        ("3parsecs", "goes in quotes; write `retain = \"7d\"`"),
        ("604_800", "goes in quotes; write `retain = \"7d\"`"),
        ("7.0", "goes in quotes; write `retain = \"7d\"`"),
        ("forever", "goes in quotes; write `retain = \"forever\"`"),
        ("Retain::Forever", "goes in quotes; write `retain = \"forever\"`"),
        ("Duration::from_days(7)", "goes in quotes; write `retain = \"7d\"`"),
        ("WEEK", "goes in quotes; write `retain = \"7d\"`"),
        ("", "is missing; write `retain = \"7d\"`"),
    ] {
        fails_as(&retain(bad), bad, part);
        let bad = format!("business_retain = {bad}, {LIMIT}, business_key = event.order");
        fails_as(&faults(&bad), &bad, "`business_retain");
    }
    fail(
        "business_retain = \"a year\", business_key = event.order",
        "write `business_retain = \"365d\"`",
    );
    for (bad, part) in [
        ("\"4\"", "`4` has no unit; write `redelivery = \"4d\"`"),
        ("4", "goes in quotes; write `redelivery = \"4d\"`"),
        ("\"4 days\"", "write `redelivery = \"4d\"`"),
        ("\"0s\"", "there would be nothing to remember; write how long"),
        (
            "\"forever\"",
            "write `retain = \"forever\"`, and leave `redelivery` out",
        ),
        (
            "\"Forever\"",
            "write `retain = \"forever\"`, and leave `redelivery` out",
        ),
        ("\"40000d\"", "write `retain = \"forever\"`, and leave `redelivery` out"),
        ("forever", "goes in quotes"),
    ] {
        fail(&format!("redelivery = {bad}"), part);
        // An invalid window is not also reported as missing.
        fail(&format!("redelivery = {bad}, retain = \"1d\""), part);
    }
}

#[test]
fn a_retention_period_that_does_not_exceed_the_redelivery_period_is_refused() {
    for (retain, redelivery, longer) in [
        ("3d", "4d", "8d"),
        ("4d", "4d", "8d"),
        ("96h", "4d", "8d"),
        ("1ms", "12h", "1d"),
        ("1d", "36h", "3d"),
        ("30000d", "36500d", "forever"),
    ] {
        let fault = "runs a second time; keep them longer, as in";
        fail(
            &format!("retain = {retain:?}, redelivery = {redelivery:?}"),
            &format!("{fault} `retain = \"{longer}\"`"),
        );
        fail(
            &format!("redelivery = {redelivery:?}, business_retain = {retain:?}, business_key = event.order"),
            &format!("{fault} `business_retain = \"{longer}\"`"),
        );
    }
    fail(
        "retain = \"3d\", redelivery = \"4d\"",
        "claims are gone after 3d, but the broker may redeliver for 4d: ",
    );
    let both = "retain = \"1d\", business_retain = \"2d\", business_key = event.order, redelivery = \"4d\"";
    assert_eq!(faults(both).len(), 2, "{:?}", faults(both));
}

#[test]
fn a_finite_retention_period_without_a_redelivery_period_is_refused() {
    let part = "add your broker's limit, as in `redelivery = \"4d\"`";
    fail("retain = \"7d\"", part);
    fail("business_retain = \"365d\", business_key = event.order", part);
    fail(
        "retain = \"7d\", business_retain = \"365d\", business_key = event.order",
        part,
    );
    // The suggested `redelivery` must be shorter than `retain`, or following the advice would cause another error.
    fail("retain = \"4d\"", "as in `redelivery = \"2d\"`");
    fail("retain = \"7d\", redelvery = \"4d\"", "did you mean `redelivery`?");
}

#[test]
fn a_time_argument_that_reads_the_clock_is_refused() {
    for clock in [
        "now()",
        "SystemTime::now()",
        "chrono::Utc::now()",
        "OffsetDateTime::now_utc()",
        "Uuid::now_v7()",
        "event.time.unwrap_or_else(Utc::now)",
        "event.time.unwrap_or(now())",
        "self.clock.now()",
        "Local::today()",
        "(Utc::now() - event.age)",
    ] {
        fail(
            &format!("time = {clock}"),
            "which differs in each delivery: a redelivery on the next day would not find the earlier claim, and would run again; take the time from the message, as in `time = \"event.time\"`",
        );
        fail(&format!("time = {clock:?}"), "is the time of arrival");
    }
    fail("time = Utc::now()", "`Utc::now` is the time of arrival");
    fail("time = self.clock.now()", "`now` is the time of arrival");
    fail(
        "time = EPOCH",
        "a time of arrival such as `now()` differs in each delivery",
    );
    fail("time = (event.day, event.hour)", "is one point in time");
    for good in ["event.known", "event.now", "event.nowhere()", "now_and_then(event)"] {
        assert_eq!(faults(&format!("time = {good}")), [""; 0], "{good}");
    }
}

/// A parameter named `today` may hold the message's day. The attribute cannot see what callers pass, so it accepts it.
#[test]
fn a_parameter_named_like_a_clock_is_accepted_as_the_time_argument() {
    let handler = HANDLER.replace("event: &Event", "event: &Event, today: Day");
    assert_eq!(faults_of(&handler, "key = event.id, time = today"), [""; 0]);
}

#[test]
fn the_time_argument_of_a_batch_must_come_from_the_single_message() {
    for good in ["event.time", "(event.time)", "self.time_of(event, tenant)"] {
        let arguments = format!("each = event in events, key = event.id, time = {good}, from_plain");
        assert_eq!(faults_of(BATCH, &arguments), [""; 0], "{good}");
    }
    for (bad, part) in [
        ("events[0].time", "`events` holds all of them; take it from `event`"),
        (
            "tenant",
            "the same for all messages of the batch, and different when a message comes again",
        ),
        ("Utc::now()", "as in `time = \"event.time\"`"),
        ("evnt.time", "did you mean `event`?"),
    ] {
        let arguments = format!("each = event in events, key = event.id, time = {bad}");
        fails_as(&faults_of(BATCH, &arguments), bad, part);
    }
}
