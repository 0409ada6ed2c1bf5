# Servers for development, at the addresses that the tests and the examples use by default. They have no real passwords,
# so they listen on loopback only.
#
#   docker compose -f tests/compose.yaml up --wait                      PostgreSQL and MariaDB
#   docker compose -f tests/compose.yaml --profile brokers up --wait    and RabbitMQ, NATS, Redis and Kafka
name: idem

services:
  postgres:
    image: postgres:18
    command: -c max_connections=400
    environment:
      POSTGRES_HOST_AUTH_METHOD: trust
    ports: ["127.0.0.1:5432:5432"]
    healthcheck:
      test: pg_isready --host 127.0.0.1
      interval: 2s
      retries: 30

  mariadb:
    image: mariadb:10.11
    command: --max-connections=400
    environment:
      MARIADB_ALLOW_EMPTY_ROOT_PASSWORD: "1"
    ports: ["127.0.0.1:3306:3306"]
    healthcheck:
      test: healthcheck.sh --connect --innodb_initialized
      interval: 2s
      retries: 30

  rabbitmq:
    image: rabbitmq:4.2
    profiles: [brokers]
    ports: ["127.0.0.1:5672:5672"]

  nats:
    image: nats:2
    profiles: [brokers]
    command: --jetstream
    ports: ["127.0.0.1:4222:4222"]

  redis:
    image: redis:8
    profiles: [brokers]
    command: --appendonly yes
    ports: ["127.0.0.1:6379:6379"]

  kafka:
    image: apache/kafka:4.1.0
    profiles: [brokers]
    ports: ["127.0.0.1:9092:9092"]
