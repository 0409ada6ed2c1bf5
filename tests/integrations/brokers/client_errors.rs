//! The errors that a handler gets if it uses a broker's client itself.

use std::time::Duration;

use aws_sdk_sqs::config::timeout::TimeoutConfig;
use idem::failures::Reason;
use idem::{Policy, Received};
use idem_consume_tests::sqs_client;
use tokio::net::{TcpListener, TcpSocket};

#[tokio::test]
async fn p4_a_connection_that_redis_refuses_is_transient() {
    // The socket keeps the port, but does not listen.
    let closed = TcpSocket::new_v4().unwrap();
    closed.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let client = redis::Client::open(format!("redis://{}", closed.local_addr().unwrap())).unwrap();
    let error = client.get_multiplexed_async_connection().await.unwrap_err();
    assert!(idem::is_transient(&error), "{error:?}");
    assert!(!idem::is_transient(&redis::Client::open("no url").unwrap_err()));
}

#[tokio::test]
async fn p15_a_timeout_of_the_aws_sdk_is_retried_only_as_an_unmarked_error() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = sqs_client(&format!("http://{}", silent.local_addr().unwrap()));
    let timeouts = TimeoutConfig::builder().operation_timeout(Duration::from_millis(50));
    let config = client.config().to_builder().timeout_config(timeouts.build());
    let result = aws_sdk_sqs::Client::from_conf(config.build())
        .list_queues()
        .send()
        .await
        .map(drop);

    let reason = |policy| Received::new("a").attempt(1).policy(&policy).verdict(&result).reason();
    assert_eq!(reason(Policy::new()), Reason::Permanent, "{result:?}");
    assert_eq!(reason(Policy::new().retry_unmarked_errors()), Reason::Failed);
}
