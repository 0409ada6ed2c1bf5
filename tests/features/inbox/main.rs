//! The inbox on each database: as a service's only broker, behind another broker, and as the end of webhooks.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]
#![allow(clippy::duplicate_mod, reason = "the cases are compiled once for each database")]

mod held_up;
mod index_names;
mod notifications;
mod stalled_writes;
mod statement_log;

#[path = "."]
mod postgres {
    use idem_tests_macros::postgres as only_on;

    type Db = sqlx::Postgres;
    const SERIAL: &str = "bigserial PRIMARY KEY";
    mod batches;
    mod contract;
    mod due_order;
    mod fairness;
    mod fetching;
    mod generics;
    mod handler_order;
    mod ids;
    mod limits;
    mod logs;
    mod operating;
    mod order;
    mod outages;
    mod pauses;
    mod queue;
    mod random_order;
    mod resends;
    mod routers;
    mod routes;
    #[path = "../../support/rows_read.rs"]
    mod rows_read;
    mod searches;
    mod senders;
    mod settings;
    mod shared_rates;
    mod short_form;
    mod slow_handlers;
    mod snoozes;
    mod timer_backlogs;
    mod timers;
    mod trips;
    mod unmarked;
    mod waits;
    mod webhook_edges;
    mod webhooks;
    mod world;
}

#[path = "."]
mod mysql {
    use idem_tests_macros::mysql as only_on;

    type Db = sqlx::MySql;
    const SERIAL: &str = "bigint AUTO_INCREMENT PRIMARY KEY";
    mod batches;
    mod contract;
    mod due_order;
    mod fairness;
    mod fetching;
    mod generics;
    mod handler_order;
    mod ids;
    mod logs;
    mod order;
    mod outages;
    mod pauses;
    mod queue;
    mod random_order;
    mod resends;
    mod routers;
    mod routes;
    #[path = "../../support/rows_read.rs"]
    mod rows_read;
    mod searches;
    mod senders;
    mod settings;
    mod shared_rates;
    mod short_form;
    mod slow_handlers;
    mod snoozes;
    mod timer_backlogs;
    mod timers;
    mod trips;
    mod unmarked;
    mod waits;
    mod webhook_edges;
    mod webhooks;
    mod world;
}

#[path = "."]
mod sqlite {
    use idem_tests_macros::sqlite as only_on;

    type Db = sqlx::Sqlite;
    const SERIAL: &str = "integer PRIMARY KEY";
    mod batches;
    mod busy_writer;
    mod contract;
    mod due_order;
    mod fetching;
    mod generics;
    mod ids;
    mod logs;
    mod order;
    mod outages;
    mod pauses;
    mod queue;
    mod random_order;
    mod resends;
    mod routers;
    mod routes;
    #[path = "../../support/rows_read.rs"]
    mod rows_read;
    mod senders;
    mod settings;
    mod shared_rates;
    mod short_form;
    mod snoozes;
    mod timer_backlogs;
    mod timers;
    mod unmarked;
    mod waits;
    mod webhook_edges;
    mod webhooks;
    mod world;
}

/// Runs the current test in a new process, unless this is that process.
fn has_run_elsewhere() -> bool {
    if std::env::var_os("IDEM_TEST_ALONE").is_some() {
        return false;
    }
    let mut command = std::process::Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", std::thread::current().name().unwrap()]);
    let output = command.env("IDEM_TEST_ALONE", "1").output().unwrap();
    let printed = String::from_utf8_lossy(&output.stdout);
    assert!(printed.contains(" 1 passed"), "{printed}");
    true
}
