//! The consumers: one contract on every broker, and each broker's own traps. The suite `in_memory` has the loop by itself.
//!
//! For a larger run, put the variables before this command, and the filter after it:
//!
//! ```sh
//! ./test.sh cargo test --workspace --all-features --test consumers -- --nocapture
//! ```
//!
//! | Variables | Filter | Shows |
//! |---|---|---|
//! | `IDEM_MESSAGES=100000 IDEM_SEED=1` | `under_injected_faults` | Consumers that are killed, stopped, paused and cut off. |
//! | `IDEM_OUTAGE=300` | `an_outage_dead_letters_no_message` | Five minutes without the database. |
//! | `IDEM_EVENTS=400000 IDEM_SEED=11` | `soak_on_nats`, and likewise | Relays that are killed, frozen and cut off. |
//! | `IDEM_MESSAGES=3000 IDEM_PAIRS=4` | `against_a_hand_written_loop --ignored` | The speed against `program/by_hand.rs`; add `--release`. |
//! | | `measures_the_processor_time_for_each_record --ignored` | The cost of a Kafka record with 4 and 128 partitions. |
//! | `IDEM_BY_HAND=1` | `promises::on_rabbitmq::`, and likewise | The contract on that hand-written loop. |
//!
//! Tansu slows down as a topic grows, and moto is slow throughout, so give them several runs of 10,000 messages. No
//! broker is killed in these runs. The hand-written loop has no metrics, headers, or order across a crash.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod client_errors;
mod contract;
mod deploys;
mod examples;
mod getters;
mod ids;
mod kafka;
mod kafka_refusals;
mod leases;
mod nats;
mod observed;
mod paired;
mod publishers;
mod rabbitmq;
mod redis;
mod settings;
mod soak;
mod sqs;
mod stage;

/// Runs each of these on each broker.
macro_rules! on_every_broker {
    ($($(#[$attribute:meta])* $module:ident::$test:ident,)*) => {
        on_every_broker!(on_rabbitmq, Rabbit, $($(#[$attribute])* $module::$test)*);
        on_every_broker!(on_kafka, Kafka, $($(#[$attribute])* $module::$test)*);
        on_every_broker!(on_nats, Nats, $($(#[$attribute])* $module::$test)*);
        on_every_broker!(on_redis, Redis, $($(#[$attribute])* $module::$test)*);
        on_every_broker!(on_sqs, Sqs, $($(#[$attribute])* $module::$test)*);
    };
    ($name:ident, $kind:ident, $($(#[$attribute:meta])* $module:ident::$test:ident)*) => {
        mod $name {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                $(#[$attribute])*
                async fn $test() {
                    let world = crate::stage::World::new(idem_consume_tests::Kind::$kind).await;
                    crate::$module::$test(world).await;
                }
            )*
        }
    };
}

/// The contract.
mod promises {
    on_every_broker! {
        contract::p2_a_message_is_processed_once_and_its_duplicate_acknowledged,
        contract::p4_a_message_that_fails_transiently_is_redelivered_after_its_retry_delay,
        contract::p15_a_message_that_cannot_succeed_is_dead_lettered_in_the_database_and_the_broker,
        contract::p15_only_the_message_that_crashes_its_process_is_dead_lettered,
        contract::p15_a_database_outage_does_not_dead_letter_any_message,
        contract::p2_a_kill_between_commit_and_acknowledgement_applies_no_message_twice,
        contract::shutdown_finishes_running_deliveries_and_returns_waiting_messages_to_the_broker,
        contract::p5_a_shutdown_cancels_deliveries_that_outlast_its_grace_period,
        contract::each_message_is_applied_once_when_the_broker_connection_is_cut,
        contract::each_message_is_processed_once_while_workers_join_pause_resume_and_stop,
        contract::a_consumer_runs_32_concurrent_deliveries_on_a_pool_of_8_connections,
        contract::messages_with_one_key_run_in_order_without_blocking_other_keys,
        contract::bad_messages_in_a_batch_are_dead_lettered_and_the_others_succeed,
        contract::p16_messages_waiting_hours_for_an_external_call_do_not_block_other_messages,
        contract::p16_an_unresponsive_broker_makes_the_consumer_unhealthy_without_delaying_shutdown,
        contract::the_consumer_loop_adds_no_database_round_trips_to_a_successful_delivery,
        getters::broker_metadata_of_a_message_survives_retries_and_dead_letter_replay,
    }
}

on_every_broker! {
    #[ignore = "a measurement"]
    paired::measures_the_rate_and_processor_time_against_a_hand_written_loop,
    soak::no_message_is_lost_doubled_or_stuck_under_injected_faults,
}

on_every_broker! { delays_on_rabbitmq, Rabbit,
    contract::p16_poison_messages_that_fill_the_prefetch_do_not_block_new_messages
}

on_every_broker! { leases_on_nats, Nats,
    contract::p16_poison_messages_that_fill_the_prefetch_do_not_block_new_messages
    leases::messages_held_longer_than_the_ack_deadline_are_not_redelivered
    leases::shutdown_returns_unfinished_messages_at_once_but_keeps_a_failed_messages_delay
    leases::p15_a_failing_message_gets_all_its_attempts_even_if_the_brokers_delivery_limit_is_lower
    leases::messages_of_one_key_stay_in_order_after_a_consumer_crash
    leases::startup_fails_if_the_queue_or_stream_is_missing_and_not_declared
    leases::p18_doctor_warns_when_key_ordering_is_combined_with_a_gapless_handler
}

on_every_broker! { leases_on_redis, Redis,
    contract::p16_poison_messages_that_fill_the_prefetch_do_not_block_new_messages
    leases::messages_held_longer_than_the_ack_deadline_are_not_redelivered
    leases::shutdown_returns_unfinished_messages_at_once_but_keeps_a_failed_messages_delay
    leases::messages_of_one_key_stay_in_order_after_a_consumer_crash
    leases::startup_fails_if_the_queue_or_stream_is_missing_and_not_declared
    leases::p18_doctor_warns_when_key_ordering_is_combined_with_a_gapless_handler
}

on_every_broker! { leases_on_sqs, Sqs,
    contract::p16_poison_messages_that_fill_the_prefetch_do_not_block_new_messages
    leases::messages_held_longer_than_the_ack_deadline_are_not_redelivered
    leases::shutdown_returns_unfinished_messages_at_once_but_keeps_a_failed_messages_delay
    leases::p15_a_failing_message_gets_all_its_attempts_even_if_the_brokers_delivery_limit_is_lower
    leases::startup_fails_if_the_queue_or_stream_is_missing_and_not_declared
    leases::p18_doctor_warns_when_key_ordering_is_combined_with_a_gapless_handler
}
