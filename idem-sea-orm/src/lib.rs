//! SeaORM entities inside an idempotent handler.
