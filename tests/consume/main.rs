//! The consumers: one contract on every broker, each broker's own traps, and the loop by itself.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod contract;
mod examples;
mod in_memory;
mod kafka;
mod kafka_refusals;
mod observed;
mod paired;
mod rabbitmq;
mod soak;
mod stage;

/// Runs each of these on each broker.
macro_rules! on_every_broker {
    ($($module:ident::$test:ident,)*) => {
        on_every_broker!(on_rabbitmq, Rabbit, $($module::$test)*);
        on_every_broker!(on_kafka, Kafka, $($module::$test)*);
    };
    ($name:ident, $kind:ident, $($module:ident::$test:ident)*) => {
        mod $name {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() {
                    let world = crate::stage::World::new(idem_consume_tests::Kind::$kind).await;
                    crate::$module::$test(world).await;
                }
            )*
        }
    };
}

on_every_broker! {
    contract::p2_a_message_is_processed_once_and_its_duplicate_acknowledged,
    contract::p4_a_transient_failure_comes_again_after_its_delay,
    contract::p15_what_cannot_succeed_is_a_letter_in_both_homes,
    contract::p15_a_message_that_kills_its_process_is_a_letter_and_its_neighbours_are_not,
    contract::p15_an_outage_makes_no_letter,
    contract::p2_a_kill_between_commit_and_acknowledgement_doubles_nothing,
    contract::a_shutdown_finishes_what_runs_and_returns_the_rest,
    contract::p5_a_shutdown_cancels_what_outlasts_its_grace,
    contract::a_cut_connection_loses_and_doubles_nothing,
    contract::messages_change_hands_in_the_middle,
    contract::thirty_two_deliveries_share_a_pool_of_eight,
    contract::a_key_keeps_its_order_while_others_go_on,
    contract::a_batch_isolates_its_bad_messages,
    contract::a_success_costs_no_statement_more,
    paired::the_loop_does_what_a_loop_by_hand_does,
    soak::nothing_is_lost_doubled_or_wedged_under_harm,
}
