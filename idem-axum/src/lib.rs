//! The `Idempotency-Key` header for axum: writes and the stored response commit together.
