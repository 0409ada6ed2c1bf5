//! Deliveries through `SeaORM`, and through the `Idempotency-Key` header.
