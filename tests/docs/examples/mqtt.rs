//! Runs `examples/mqtt.rs`, and with it the contract of a broker, on a throw-away Mosquitto.

use std::process::Command;

use idem_tests::examples::{build, succeeded};
use idem_tests::own::MessageServer;

#[test]
fn the_custom_mqtt_broker_example_passes_the_broker_contract_tests() {
    let mut example = Command::new(build("mqtt"));
    let server = MessageServer::mosquitto();
    let output = example.env("MQTT_ADDRESS", server.url()).output().unwrap();
    let expected = [
        "MQTT passes the contract",
        "pay-1: Processed(())",
        "pay-1: Duplicate",
        "pay-2: Processed(())",
        "balance: 120",
    ];
    assert_eq!(succeeded(&output).lines().collect::<Vec<_>>(), expected);
}
