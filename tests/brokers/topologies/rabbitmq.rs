//! The service on a RabbitMQ cluster.
